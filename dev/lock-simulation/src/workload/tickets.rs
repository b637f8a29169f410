//! Applications that pass a lock on through a queue, which may deliver a message more than once.

use lock_core::{Error, ErrorKind, Lease};

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Issued, Redemption, Returned, Terms};
use crate::keys::key_name;
use crate::scenario::{Extra, LockUse, Millis, Mode, Renewals, ms};

/// How often the workers look into the queue, and how many times.
const POLL: Millis = 100;
const POLLS: u32 = 300;

impl App {
    pub(super) async fn pass_on(&self, number: u32, usage: LockUse) {
        let world = self.world();
        let keys = || vec![key_name(usage.key)];
        let may_detach = matches!(usage.extra, Extra::DetachAndResume | Extra::ResumeWith(_));
        let kind = if may_detach { CallKind::UseAndLeave } else { CallKind::Use };
        let whole_use = self.begin(kind, keys());
        let acquire = self.call(CallKind::Acquire(usage), keys(), self.options(usage).acquire());
        let Some(guard) = acquire.await else { return };
        let Some(guard) = self.hold(guard, usage).await else { return };

        let token = guard.fencing_token().unwrap();
        let began = world.now();
        let hold = world.history().holds.iter().rposition(|hold| hold.owner == guard.owner());
        self.log(format_args!("passes {} on", guard.key()));
        let kind = CallKind::Transfer(guard.ttl());
        let pass_on = async { Ok(guard.pass_on().await?) };
        let Some(ticket) = self.call(kind, keys(), pass_on).await else { return };

        world.count("ticket");
        let mut history = world.history();
        history.calls[whole_use.index].kind = CallKind::UseAndLeave;
        history.tickets.insert(number, Issued { ticket, token, began, hold: hold.unwrap() });
    }

    pub(super) async fn redeem(&self, number: u32, after: Millis, work: Millis) {
        let world = self.world();
        let find = || world.history().tickets.get(&number).map(|issued| issued.ticket.clone());
        for _ in 0..POLLS {
            if find().is_some() {
                break;
            }
            self.process.sleep_true(world.now() + ms(POLL)).await;
        }
        let Some(ticket) = find() else { return };
        self.sleep(after).await;
        let calling = self.begin(CallKind::Use, vec![ticket.key().to_string()]);
        self.log(format_args!("redeems ticket {number}"));
        let index = world.history().redemptions.len();
        let redemption = Redemption { ticket: number, call: calling.index, result: None };
        world.history().redemptions.push(redemption);
        let transfer = self.begin(CallKind::Transfer(ticket.ttl()), vec![ticket.key().to_string()]);
        let result = self.locks.redeem(&ticket).await;
        let recorded: Result<_, ErrorKind> =
            result.as_ref().map(|guard| guard.fencing_token().unwrap()).map_err(Error::kind);
        self.log(format_args!("gets {recorded:?} for ticket {number}"));
        world.history().redemptions[index].result = Some((world.now(), recorded));
        let Some(guard) = transfer.finish(result, |_| Returned::Ok) else { return };
        world.count("redeemed ticket");
        let terms = Terms { renewals: Some(Renewals::Default), ..Terms::default() };
        let run = guard.run(async |lease: Lease| {
            Holder::new(self, &lease, Mode::Exclusive, terms).work(work).await
        });
        let _ = run.await;
    }
}
