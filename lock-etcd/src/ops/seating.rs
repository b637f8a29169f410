//! Gives seats to a provider's permits, with one transaction at a time for each lock.
//!
//! A seat is chosen from a view of the lock, so the write must fail if anyone has taken a seat
//! since. Of several concurrent writes, only one could succeed. Attempts therefore pass their
//! leases to a task, which seats all of them together, and repeats the write if another client was
//! faster.
//!
//! A transaction has one revision, and so only one fencing token, which goes to its first permit.
//! The others are written [without one](Token::PENDING). Each of their attempts then rewrites its
//! own key to get a token, which conflicts with nothing.
//!
//! The task does not carry its view over from a successful write to the next. That leaves a round
//! trip between them, in which a client that has lost the race can win it.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use lock_core::__private::locked;
use lock_core::backend::Effect;
use lock_core::{Error, ErrorKind, Result};
use tokio::runtime::{self, Handle};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::acquire::View;
use super::lock::EtcdLock;
use super::store::Spare;
use crate::line::{Entry, Line};
use crate::net::proto::{Compare, Txn, TxnResponse};
use crate::net::txn::Span;
use crate::net::{Lease, Reason};
use crate::record::Token;

/// etcd allows 128 conditions by default. A member needs two, and a waiter in the line needs one.
const MAX_MEMBERS: usize = 32;
const MAX_WAITERS: usize = 60;

/// How long a write can hold up later attempts. Its connection may be dead, and theirs a new one.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The task of each lock. Each runtime has its own, because another one may be idle.
#[derive(Default)]
pub(super) struct Seating(Mutex<HashMap<(Span, runtime::Id), mpsc::UnboundedSender<Member>>>);

/// An attempt that is waiting for a seat.
struct Member {
    lock: EtcdLock,
    /// A view in which the claim fits.
    view: View,
    lease: Lease,
    spare: Spare,
    reply: oneshot::Sender<(Result<Outcome>, Spare)>,
}

/// What has become of an attempt's request for a seat.
pub(super) enum Outcome {
    /// The claim has this entry, perhaps without a token.
    Seated(Entry),
    /// The write has failed, and the claim cannot get a seat in this fresh view.
    Refused(View),
    /// Nothing was written for the claim, and its view is out of date.
    Skipped,
    /// etcd has rejected the write, but may accept one for this claim alone.
    Rejected,
}

impl Seating {
    /// Asks for a seat on `lease`, which `spare` gets back if no write has used it.
    pub(super) async fn request(
        &self,
        lock: &EtcdLock,
        view: View,
        lease: Lease,
        spare: &mut Spare,
    ) -> Result<Outcome> {
        let (reply, response) = oneshot::channel();
        let own_spare = Spare::new(&lock.store, Some(lease));
        self.submit(Member { lock: lock.clone(), view, lease, spare: own_spare, reply });

        let shut_down = |_| {
            Error::new(ErrorKind::Unavailable, "the runtime has shut down")
                .with_effect(Effect::Unknown)
        };
        let (outcome, returned) = response.await.map_err(shut_down)?;
        *spare = returned;
        outcome
    }

    fn submit(&self, member: Member) {
        let id = (member.lock.line.clone(), Handle::current().id());
        let mut tasks = locked(&self.0);
        let member = match tasks.get(&id) {
            Some(task) => task.send(member).err().map(|closed| closed.0),
            None => Some(member),
        };
        let Some(member) = member else { return };

        let (sender, arrivals) = mpsc::unbounded_channel();
        tasks.retain(|_, task| !task.is_closed());
        tasks.insert(id, sender);
        tokio::spawn(serve(vec![member], arrivals));
    }
}

/// Seats `members` and those that arrive in the meantime, until none is left.
async fn serve(mut members: Vec<Member>, mut arrivals: mpsc::UnboundedReceiver<Member>) {
    loop {
        members.retain(|member| !member.reply.is_closed());
        while members.len() < MAX_MEMBERS
            && let Ok(member) = arrivals.try_recv()
        {
            members.extend(Some(member).filter(|member| !member.reply.is_closed()));
        }
        if members.is_empty() {
            return close(&mut arrivals);
        }

        let mut round = pin!(seat(members));
        members = match timeout(STALL_TIMEOUT, &mut round).await {
            Ok(left) => left,
            Err(_) => {
                close(&mut arrivals);
                round.await
            }
        };
    }
}

/// Leaves all further attempts to another task.
fn close(arrivals: &mut mpsc::UnboundedReceiver<Member>) {
    arrivals.close();
    while let Ok(member) = arrivals.try_recv() {
        member.finish(Ok(Outcome::Skipped));
    }
}

/// Sends one transaction, and returns the members that have lost a race and still fit.
async fn seat(mut members: Vec<Member>) -> Vec<Member> {
    let Some(newest) = members.iter().max_by_key(|member| member.view.line.revision) else {
        return members;
    };
    let store = Arc::clone(&newest.lock.store);
    let span = newest.lock.line.clone();
    let mut line = newest.view.line.clone();
    let (base, mut txn) = store.on_base(newest.view.base, line.revision);
    txn.compare.extend(no_seat_was_taken(&span, &line));
    txn.failure.extend([span.get(), store.keys.base().get()]);

    // The entry that each member gets, if it fits beside those before it.
    let mut entries = Vec::new();
    let mut claims = Vec::new();
    for member in &mut members {
        let token = if claims.is_empty() { Token::Base(base) } else { Token::PENDING };
        let entry = member.plan(&mut line, token, &mut txn);
        if entry.is_some() {
            claims.push((member.lock.key.clone(), member.lease));
            member.spare.lease = None;
        }
        txn.failure.push(store.keys.tombstone(&member.lock.key).get());
        entries.push(entry);
    }
    if claims.is_empty() {
        return finish_all(members, || Ok(Outcome::Skipped));
    }

    let claims: Vec<_> = claims.iter().map(|(key, lease)| (key, *lease)).collect();
    let response = tokio::select! {
        biased;
        response = store.attach(&claims, txn) => response,
        _ = join_all(members.iter_mut().map(|member| member.reply.closed())) => return Vec::new(),
    };

    match response {
        Ok(response) if response.succeeded => {
            store.set_base(Some(base));
            for (member, entry) in members.into_iter().zip(entries) {
                let written =
                    |entry| Outcome::Seated(Entry { modified: response.header.revision, ..entry });
                member.finish(Ok(entry.map_or(Outcome::Skipped, written)));
            }
            Vec::new()
        }
        Ok(response) => after_lost_race(members, response),
        Err(error) if members.len() > 1 && may_be_due_to_others(&error) => {
            finish_all(members, || Ok(Outcome::Rejected))
        }
        Err(error) => finish_all(members, || Err(error.clone())),
    }
}

/// Returns the conditions under which no claim has arrived or left the queue for a seat since
/// `line`.
///
/// A holder that rewrites its key, for a token or a new lease, keeps its seat.
fn no_seat_was_taken(span: &Span, line: &Line) -> Vec<Compare> {
    let waiters = || line.entries.iter().filter(|entry| entry.is_waiting());
    if waiters().count() > MAX_WAITERS {
        return vec![span.has_no_write_after(line.revision)];
    }
    let unchanged = waiters().map(|waiter| waiter.span().has_no_write_after(line.revision));
    unchanged.chain([span.has_no_key_created_after(line.revision)]).collect()
}

/// Gives each member the view in the response, and returns those that still fit.
fn after_lost_race(members: Vec<Member>, response: TxnResponse) -> Vec<Member> {
    let revision = response.header.revision;
    let mut reads = response.reads();
    let [claims, base] = [(); 2].map(|()| reads.next().unwrap_or_default());
    let Some(first) = members.first() else { return members };
    let shared = first.lock.interpret(revision, [claims, Vec::new(), base]);

    let mut left = Vec::new();
    for mut member in members {
        member.spare.lease = Some(member.lease);
        member.lock.has_lost_race.store(true, Ordering::Relaxed);
        let is_undone = reads.next().is_some_and(|tombstone| !tombstone.is_empty());
        match shared.clone().map(|view| View { is_undone, ..view }) {
            Ok(view) if !is_undone && member.fits(&view.line) => {
                left.push(Member { view, ..member });
            }
            view => member.finish(view.map(Outcome::Refused)),
        }
    }
    left
}

/// Returns whether etcd has rejected a write for its size, or because one of its leases has ended.
fn may_be_due_to_others(error: &Error) -> bool {
    error.effect() == Effect::NotApplied
        && matches!(Reason::of(error), Some(Reason::NoLease | Reason::Other))
}

fn finish_all(members: Vec<Member>, outcome: impl Fn() -> Result<Outcome>) -> Vec<Member> {
    members.into_iter().for_each(|member| member.finish(outcome()));
    Vec::new()
}

impl Member {
    fn fits(&self, line: &Line) -> bool {
        line.has_room_for(&self.lock.key, self.lock.claim.mode())
    }

    /// Adds the claim as a holder to `line` and to `txn`, and returns its entry, if it fits.
    fn plan(&self, line: &mut Line, token: Token, txn: &mut Txn) -> Option<Entry> {
        // An attempt that has only guessed may have begun after `line` was read, and after a
        // release that has freed a lower seat.
        let is_outdated = self.view.line.revision == 0 && line.revision > 0;
        if is_outdated || !self.fits(line) {
            return None;
        }

        let Self { lock, lease, .. } = self;
        let position = line.position(&lock.key);
        let record = lock.holder(line, position, *lease, token);
        txn.compare.extend(lock.is_unchanged(line, position));
        txn.success.push(lock.key.put(record.encode(), lease.id));

        let entry = Entry {
            key: lock.key.start.clone(),
            lease: lease.id,
            record: Some(record),
            ..Entry::default()
        };
        match position {
            Some(index) => line.entries[index] = entry.clone(),
            None => line.entries.push(entry.clone()),
        }
        Some(entry)
    }

    fn finish(self, outcome: Result<Outcome>) {
        let _ = self.reply.send((outcome, self.spare)); // fails only if the attempt has ended
    }
}
