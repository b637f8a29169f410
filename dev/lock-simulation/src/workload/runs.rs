//! Applications that pass their work to `run`.

use std::panic::{AssertUnwindSafe, resume_unwind};

use futures_util::FutureExt as _;
use lock_core::CancellationToken;

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Returned, Terms};
use crate::keys::key_name;
use crate::network::Injected;
use crate::scenario::{Exit, Mode, RunUse, ms};

impl App {
    pub(super) async fn run(&self, usage: RunUse) {
        let keys = || vec![key_name(usage.key)];
        let calling = self.begin(CallKind::Run(ms(usage.work)), keys());
        let index = calling.index;
        let shutdown =
            if let Exit::Shutdown(shutdown) = usage.exit { Some(shutdown) } else { None };
        let token = CancellationToken::new();
        let lock = self.locks.lock(key_name(usage.key)).ttl(ms(usage.ttl));
        let lock = lock.cancelled_by(token.clone()).grace(ms(shutdown.map_or(0, |one| one.grace)));
        let run = lock.run(async |lease| {
            let terms = Terms::of_work(index, usage.attention);
            let holder = Holder::new(self, &lease, Mode::Exclusive, terms);
            if let Some(time) = usage.task {
                holder.spawn(time); // `run` has to wait for it
            }
            holder.work(usage.work).await;
            if usage.exit == Exit::Panic {
                resume_unwind(Box::new(Injected));
            }
        });
        let drop_after = if let Exit::Drop(after) = usage.exit { after } else { 1 << 32 };
        let result = tokio::select! {
            biased;
            result = calling.with_shutdown(shutdown, &token, AssertUnwindSafe(run).catch_unwind()) => result.ok(),
            () = self.sleep(drop_after) => None,
        };
        match result {
            Some(result) => drop(calling.finish(result, |()| Returned::Ok)),
            None => drop(calling),
        }
        self.drain(index, keys()).await;
    }

    /// Calls `drain` after the call with this index.
    pub(super) async fn drain(&self, call: usize, keys: Vec<String>) {
        let drain = self.locks.drain().map(Ok);
        tokio::select! {
            biased;
            _ = self.call(CallKind::Drain(call), keys, drain) => {}
            () = self.sleep(120_000) => {}
        }
    }
}
