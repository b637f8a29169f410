//! Applications that use elections, `Job::run` and idempotency keys.

use std::time::Duration;

use lock_core::{CancellationToken, Error, ErrorKind, Lease, Result};
use lock_recipes::{Election, Job, Occurrence, Once, Reply};

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Recipe, Replay, WorkRun};
use crate::scenario::{Millis, Mode, Work, ms};

/// How long a success is remembered. No run lasts this long.
const REMEMBER: Duration = Duration::from_secs(26 * 60 * 60);

impl App {
    /// Makes a call that ends when its token is cancelled, and cancels that after `lasts`.
    pub(super) async fn until_shutdown<T, F: Future<Output = Result<T>>>(
        &self,
        name: &str,
        lasts: Millis,
        call: impl FnOnce(CancellationToken) -> F,
    ) {
        let shutdown = CancellationToken::new();
        let _crash = shutdown.clone().drop_guard(); // ends the background tasks of a dead process
        let cancel = async {
            self.sleep(lasts).await;
            self.log(format_args!("shuts {name} down"));
            shutdown.cancel();
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = cancel => {}
            _ = self.call(CallKind::Recipe, vec![name.into()], call(shutdown.clone())) => {}
        }
    }

    pub(super) async fn elect(&self, lasts: Millis) {
        let election =
            Election::new(&self.locks, "leader").ttl(ms(self.world().scenario.setup.ttl));
        let campaign = async |shutdown| {
            let candidate = election.cancelled_by(shutdown).candidate("candidate")?;
            let lead = async |term: lock_recipes::Term| {
                let holder = Holder::new(self, &term, Mode::Exclusive, true);
                tokio::select! {
                    biased;
                    () = term.over() => {}
                    _ = holder.work(lasts) => {}
                }
            };
            candidate.run(lead).await
        };
        self.until_shutdown("leader", lasts, campaign).await;
    }

    pub(super) async fn run_job(&self, occurrence: u32, work: Work) {
        let job = Job::builder(&self.locks, "job").note("replica").wait_at_most(ms(60_000));
        let (job, never) = (job.build().unwrap(), CancellationToken::new());
        let run = job.run(Occurrence::named(occurrence.to_string()), async |lease| {
            self.work(Recipe::RunJob, occurrence.into(), &lease, work, &never).await
        });
        self.call(CallKind::Recipe, vec!["job".into()], run).await;
    }

    pub(super) async fn once(&self, key: u32, work: Work) {
        let (once, never) = (Once::new(&self.locks, "once", REMEMBER), CancellationToken::new());
        let once = once.unwrap();
        let run = once.run(key.to_string(), async |lease| {
            self.work(Recipe::Once, key.into(), &lease, work, &never).await
        });
        self.call(CallKind::Recipe, vec![format!("once/run/{key}")], run).await;
    }

    pub(super) async fn request(&self, key: u32, payload: u8, work: Work) {
        let app = self.clone();
        let respond = async move |lease: Lease| {
            let never = CancellationToken::new();
            // The work has a task of its own, which a crash must end too.
            let run = tokio::select! {
                biased;
                () = app.world().until(app.process.death) => Err(failure("the process crashed")),
                run = app.work(Recipe::Request, key.into(), &lease, work, &never) => run,
            };
            Ok([&[payload][..], &run?.to_be_bytes()].concat())
        };
        let request = async {
            let responses = Once::new(&self.locks, "api", REMEMBER)?.with_responses().await?;
            let request = responses.wait_at_most(ms(3_000)).request(key.to_string());
            request.payload([payload]).run(respond).await
        };
        let reply = self.call(CallKind::Recipe, vec![format!("api/run/{key}")], request).await;
        if let Some(Reply::Replayed(response)) = reply {
            self.world().count("replayed response");
            let (process, at) = (self.process.id, self.world().now());
            self.world().history().replays.push(Replay { process, at, key, payload, response });
        }
    }

    /// Does a recipe's work, and returns a number that is unique to this run.
    pub(super) async fn work(
        &self,
        recipe: Recipe,
        item: u64,
        lease: &Lease,
        work: Work,
        shutdown: &CancellationToken,
    ) -> Result<usize> {
        let (world, holder) = (self.world(), Holder::new(self, lease, Mode::Exclusive, true));
        self.log(format_args!("starts the work of {recipe:?} {item}"));
        world.count("runs of recipes");
        world.history().runs.push(WorkRun {
            process: self.process.id,
            recipe,
            item,
            began: world.now(),
            ended: world.now(),
            succeeded: false,
            was_shut_down: false,
        });
        let index = world.history().runs.len() - 1;
        let _running = Running { app: self, index, shutdown };
        if !holder.work(work.takes).await || self.process.rng(index).u8(..100) < work.fails {
            return Err(failure("the work failed"));
        }
        self.log(format_args!("has finished the work of {recipe:?} {item}"));
        world.history().runs[index].succeeded = true;
        Ok(index)
    }
}

/// Records the end of a run, even if it is dropped.
struct Running<'a> {
    app: &'a App,
    index: usize,
    shutdown: &'a CancellationToken,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let run = &mut self.app.world().history().runs[self.index];
        (run.ended, run.was_shut_down) = (self.app.world().now(), self.shutdown.is_cancelled());
    }
}

fn failure(message: &'static str) -> Error {
    Error::new(ErrorKind::Cancelled, message)
}
