//! Attempts: taking a free lock, joining the queue, and confirming a grant.
//!
//! An attempt decides from a view of the lock, and writes under conditions that hold only if the
//! decision is still right. A failed write returns a fresh view. The first view may therefore be a
//! guess, and each repetition means that another claim has made progress.

use std::sync::atomic::Ordering;

use lock_core::backend::{Attempt, Busy, Effect, Grant, Mode};
use lock_core::{Error, ErrorKind, Result};

use super::lock::{EtcdLock, IfBusy};
use super::seating::Outcome;
use super::store::{Spare, new_hold, seconds};
use crate::line::{Entry, Line};
use crate::net::Lease;
use crate::net::proto::{Compare, KeyValue, Op, Txn, TxnResponse};
use crate::net::txn::Span;
use crate::record::{self, Hold, Record, Token};
use crate::waiters::PLACE_TTL;

/// Everything that an attempt depends on.
#[derive(Clone)]
pub(super) struct View {
    pub(super) line: Line,
    pub(super) is_undone: bool,
    pub(super) base: Option<u64>,
}

impl EtcdLock {
    pub(super) async fn attempt(&self, if_busy: IfBusy) -> Result<Attempt> {
        self.has_lost_race.store(false, Ordering::Relaxed);
        let mut has_written = false;
        let mut spare = Spare::new(&self.store, None);
        let attempt = self.decide(if_busy, &mut has_written, &mut spare).await;

        if let Some(lease) = spare.lease.take() {
            self.store.client.dispose_of(lease.id, seconds(self.claim.ttl())).await;
        }
        if let Ok(Attempt::Granted(_)) = attempt {
            self.store.waiters.unsubscribe(&self.line, &self.key);
        }

        attempt
            .map_err(|error| if has_written { error.with_effect(Effect::Unknown) } else { error })
    }

    async fn decide(
        &self,
        if_busy: IfBusy,
        has_written: &mut bool,
        spare: &mut Spare,
    ) -> Result<Attempt> {
        let mode = self.claim.mode();
        let ttl = seconds(self.claim.ttl());
        let is_subscribed = self.store.waiters.is_subscribed(&self.line, &self.key);
        let mut view = match self.guess(is_subscribed) {
            Some(guess) => guess,
            None => self.read().await?,
        };

        loop {
            if view.is_undone {
                return Ok(Attempt::Undone);
            }

            let line = &view.line;
            let position = line.position(&self.key);
            let has_seat = match position.map(|index| &line.entries[index]) {
                Some(own) if own.holds(mode) => {
                    // A repeated attempt never shortens the lease (guarantee E2).
                    let ttl = own.hold().map_or(ttl, |hold| hold.ttl.max(ttl));
                    if let Some(grant) = self.store.prolong(own, ttl).await? {
                        return Ok(Attempt::Granted(grant));
                    }
                    view = self.read().await?;
                    continue;
                }
                Some(own) => mode.limit().is_some() && own.lacks_token(),
                None => {
                    reject_data(line)?;
                    false
                }
            };

            // Another program may have overwritten our key, which is then not ours to replace.
            let has_key = line.entries.iter().any(|entry| entry.key == self.key.start);
            let may_join = if_busy == IfBusy::Enqueue && is_subscribed && !has_key && !*has_written;
            view = if has_seat || line.has_room_for(&self.key, mode) {
                let taken = match mode.limit().is_some() && !has_seat {
                    true => self.take_seat(&view, has_written, spare).await?,
                    false => self.take(&view, spare).await?,
                };
                match taken {
                    Ok(grant) => return Ok(Attempt::Granted(grant)),
                    Err(fresh) => fresh,
                }
            } else if may_join {
                let fresh = self.join().await?;
                *has_written = true;
                fresh
            } else {
                return self.busy(line, is_subscribed).await.map(Attempt::Held);
            };
        }
    }

    /// Returns a view that is likely to lead to a grant, if there is one.
    fn guess(&self, is_subscribed: bool) -> Option<View> {
        let line = match is_subscribed {
            true => self.store.waiters.line_if_due(&self.line, &self.key),
            false => (!self.store.busy.contains(&self.line)).then(Line::default),
        };
        // A refusal must rest on a real view.
        let is_own_mode = |line: &Line| {
            let own = line.position(&self.key).and_then(|index| line.entries[index].mode());
            own.is_none_or(|own| own.is_kind_of(self.claim.mode()))
        };
        Some(View {
            line: line.filter(is_own_mode)?,
            is_undone: false,
            base: Some(self.store.base()?),
        })
    }

    /// The three reads need not see the same revision, because every write checks them again.
    async fn read(&self) -> Result<View> {
        let [claims, tombstone, base] =
            self.spans().map(|span| self.store.client.read(span.range()));
        let (claims, tombstone, base) = tokio::try_join!(claims, tombstone, base)?;
        self.interpret(claims.header.revision, [claims.kvs, tombstone.kvs, base.kvs])
    }

    fn spans(&self) -> [Span; 3] {
        let keys = &self.store.keys;
        [self.line.clone(), keys.tombstone(&self.key), keys.base()]
    }

    fn reads(&self) -> [Op; 3] {
        self.spans().map(|span| span.get())
    }

    /// Interprets the response to [`reads`](Self::reads).
    fn view(&self, response: TxnResponse) -> Result<View> {
        let revision = response.header.revision;
        let mut reads = response.reads();
        self.interpret(revision, [(); 3].map(|()| reads.next().unwrap_or_default()))
    }

    pub(super) fn interpret(
        &self,
        revision: i64,
        [claims, tombstone, base]: [Vec<KeyValue>; 3],
    ) -> Result<View> {
        let line = Line::new(&self.line, revision, claims);
        self.store.busy.set(&self.line, !line.entries.is_empty() || line.has_nested);
        let base = self.store.learn_base(base.first())?;
        Ok(View { line, is_undone: !tombstone.is_empty(), base })
    }

    /// Takes a seat together with the provider's other permits, and then a token if necessary.
    /// Returns a fresh view if the claim was not granted.
    async fn take_seat(
        &self,
        view: &View,
        has_written: &mut bool,
        spare: &mut Spare,
    ) -> Result<Result<Grant, View>> {
        let store = &self.store;
        let lease = self.lease(spare).await?;
        let own = match store.seating.request(self, view.clone(), lease, spare).await? {
            Outcome::Seated(own) => own,
            Outcome::Refused(fresh) => return Ok(Err(fresh)),
            Outcome::Skipped => return self.read().await.map(Err),
            Outcome::Rejected => return self.take(view, spare).await,
        };

        *has_written = true;
        if let Some(index) = view.line.position(&self.key) {
            store.dispose_of(&view.line.entries[index]).await;
        }
        if let Some(hold) = own.hold().filter(|_| !own.lacks_token()) {
            return Ok(Ok(hold.grant(own.modified)));
        }

        spare.lease = Some(lease);
        let line = Line { revision: own.modified, entries: vec![own], has_nested: false };
        self.take(&View { line, is_undone: false, base: store.base() }, spare).await
    }

    /// Writes the claim as a holder, at its position in the line or as a newcomer. Returns a fresh
    /// view if the comparison fails.
    async fn take(&self, view: &View, spare: &mut Spare) -> Result<Result<Grant, View>> {
        let store = &self.store;
        let line = &view.line;
        let lease = self.lease(spare).await?;

        let position = line.position(&self.key);
        let (base, mut txn) = store.on_base(view.base, line.revision);
        let record = self.holder(line, position, lease, Token::Base(base));
        let seat = record.hold.and_then(|hold| hold.seat);

        txn.compare.extend(self.conditions(line, position, record.mode));
        txn.success.push(self.key.put(record.encode(), lease.id));
        txn.failure.extend(self.reads());
        let response = self.write(lease, txn).await?;
        if !response.succeeded {
            spare.lease = Some(lease);
            return self.view(response).map(Err);
        }

        store.set_base(Some(base));
        let place = position.map(|index| &line.entries[index]);
        if let Some(place) = place.filter(|place| place.lease != lease.id) {
            store.dispose_of(place).await;
        }
        Ok(Ok(Token::Base(base).grant(response.header.revision).with_seat(seat)))
    }

    /// Returns a lease that was granted during this attempt, so that no leader, past or present,
    /// can have a deadline for it that is earlier than one TTL after the attempt began.
    async fn lease(&self, spare: &mut Spare) -> Result<Lease> {
        match spare.lease.take() {
            Some(lease) => Ok(lease),
            None => self.store.client.grant(seconds(self.claim.ttl())).await,
        }
    }

    /// Describes the claim as a holder, at its `position` in the line or as a newcomer.
    pub(super) fn holder(
        &self,
        line: &Line,
        position: Option<usize>,
        lease: Lease,
        token: Token,
    ) -> Record {
        let place = position.map(|index| &line.entries[index]);
        // The claims behind a waiter were admitted by the limit that it joined with.
        let mode = place.and_then(Entry::mode).unwrap_or(self.claim.mode());
        let seat = match place.and_then(Entry::hold) {
            Some(hold) => hold.seat,
            None => mode.limit().and_then(|_| line.seat(position.unwrap_or(line.entries.len()))),
        };
        Record::new(&self.claim, mode, Some(Hold { seat, ..new_hold(lease, token) }))
    }

    /// Returns the conditions that the claim's key is as in `line`, and that it has not been
    /// undone.
    pub(super) fn is_unchanged(&self, line: &Line, position: Option<usize>) -> [Compare; 2] {
        let own_revision = position.map_or(0, |index| line.entries[index].modified);
        [self.store.keys.tombstone(&self.key).is_absent(), self.key.was_written_at(own_revision)]
    }

    /// Returns the conditions under which a claim that fits `line` still fits when it is written.
    ///
    /// They ignore harmless changes where possible, or a distant client would lose every race on a
    /// busy lock.
    fn conditions(&self, line: &Line, position: Option<usize>, mode: Mode) -> Vec<Compare> {
        let mut conditions = Vec::from(self.is_unchanged(line, position));
        match (mode, position) {
            // A waiter that is due stays due. Only a permit has to choose among the seats.
            (Mode::Exclusive | Mode::Shared, Some(_)) => {}
            (_, Some(index)) if line.entries[index].lacks_token() => {}
            (Mode::Shared, None) if !line.entries.is_empty() && !line.has_nested => {
                conditions.extend(self.line.starts_with(&record::tag(mode)));
            }
            _ => conditions.push(self.line.has_no_write_after(line.revision)),
        }
        conditions
    }

    /// Joins the back of the queue, unless a copy of the request or an undo got there first.
    async fn join(&self) -> Result<View> {
        let lease = self.store.client.grant(PLACE_TTL).await?;
        let conditions = [self.store.keys.tombstone(&self.key).is_absent(), self.key.is_absent()];
        let record = Record::new(&self.claim, self.claim.mode(), None);
        let write = [self.key.put(record.encode(), lease.id)].into_iter().chain(self.reads());
        let response = self.write(lease, Txn::when(conditions, write, self.reads())).await?;
        if !response.succeeded {
            self.store.client.discard(lease.id);
        }
        self.view(response)
    }

    async fn write(&self, lease: Lease, txn: Txn) -> Result<TxnResponse> {
        self.store.attach(&[(&self.key, lease)], txn).await
    }

    /// Describes the holder. A subscriber does not need the remaining time, which costs a request,
    /// because the watch reports an expiry. Without it, though, another program's lock would seem
    /// never to expire.
    async fn busy(&self, line: &Line, is_subscribed: bool) -> Result<Busy> {
        let Some(holder) = line.entries.first() else { return Ok(Busy::new(None)) };
        let is_foreign = holder.record.is_none();
        let needs_time = is_foreign || !is_subscribed;
        let busy = Busy::new(if needs_time { self.store.remaining(holder).await? } else { None });
        Ok(if is_foreign { busy.contested(true) } else { busy })
    }
}

fn reject_data(line: &Line) -> Result<()> {
    let Some(data) = line.entries.iter().find(|entry| entry.is_data) else { return Ok(()) };
    let message = format!(
        "the etcd key `{}` is in the lock's range, but is not a lock; use another name or a \
         `prefix`",
        data.key.escape_ascii()
    );
    Err(Error::new(ErrorKind::Foreign, message))
}
