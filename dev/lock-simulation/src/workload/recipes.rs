//! Applications that use elections, `Job::run` and idempotency keys.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

use futures_util::FutureExt as _;
use lock_core::{CancellationToken, Error, ErrorKind, Lease, Result};
use lock_recipes::{
    Candidate, Election, Finished, Job, JobBuilder, Leadership, Occurrence, Once, Reply, Run, Term,
};

use super::App;
use super::holder::Holder;
use crate::history::{CallKind, Recipe, Replay, Returned, Terms, View, WorkRun};
use crate::network::Injected;
use crate::scenario::{Attention, JobSetup, Millis, Mode, Shutdown, Work, ms};

/// How long a success is remembered. No run lasts this long.
const REMEMBER: Duration = Duration::from_hours(26);

/// The default grace period of an election.
const LEADER_GRACE: Millis = 5_000;

/// What a recipe has started its work for.
pub(super) struct Purpose {
    pub(super) recipe: Recipe,
    pub(super) item: u64,
    pub(super) marker: String,
    pub(super) call: usize,
}

impl App {
    pub(super) async fn elect(&self, lasts: Millis, lingers: Millis, spawns: bool) {
        let calling = self.begin(CallKind::Elect, vec!["leader".into()]);
        let token = CancellationToken::new();
        let election =
            Election::new(&self.locks, "leader").ttl(ms(self.world().scenario.setup.ttl));
        let candidate = election.cancelled_by(token.clone()).candidate("candidate").unwrap();
        let terms = Terms::of_work(calling.index, Attention::Ignores);
        let lead = async |term: Term| {
            let holder = Holder::new(self, &term, Mode::Exclusive, terms);
            tokio::select! {
                biased;
                () = term.over() => {}
                _ = holder.work(1 << 32) => {}
            }
            let task = spawns.then(|| holder.spawn(lingers));
            holder.work(lingers).await;
            if let Some(task) = task {
                task.join().await;
            }
        };
        let shutdown = Some(Shutdown { after: lasts, grace: LEADER_GRACE });
        let result = tokio::select! {
            biased;
            result = calling.with_shutdown(shutdown, &token, candidate.run(lead)) => result,
            never = self.record_views(&candidate, calling.index) => never,
        };
        calling.finish(result, |_| Returned::Ok);
    }

    async fn record_views<T>(&self, candidate: &Candidate, call: usize) -> T {
        let mut views = candidate.watch_leader();
        loop {
            views.changed().await.unwrap();
            let view = views.borrow_and_update();
            let leader = match &*view {
                Leadership::Following(holder) => Some(holder.owner()),
                Leadership::Leading(lease) => Some(lease.owner()),
                _ => None,
            };
            let is_vacant = matches!(*view, Leadership::Nobody);
            let at = self.world().now();
            self.world().history().views.push(View {
                call,
                at,
                leader,
                term: view.term(),
                is_vacant,
            });
        }
    }

    /// Returns a job with the scenario's limits on its runs.
    pub(super) fn job(&self, name: &str) -> JobBuilder {
        let JobSetup { at_least, at_most, .. } = self.world().scenario.setup.job;
        let job = Job::builder(&self.locks, name).note("replica").at_least(ms(at_least));
        at_most.map(ms).into_iter().fold(job, JobBuilder::at_most)
    }

    pub(super) async fn run_job(
        &self,
        occurrence: Option<u32>,
        work: Work,
        shutdown: Option<Shutdown>,
    ) {
        let recipe = if occurrence.is_some() { Recipe::RunJob } else { Recipe::RunNow };
        let item = occurrence.unwrap_or(0).into();
        let calling = self.begin(CallKind::Work { recipe, item, payload: 0 }, vec!["job".into()]);
        let token = CancellationToken::new();
        let grace = ms(shutdown.map_or(0, |one| one.grace));
        let job = self.job("job").wait_at_most(ms(60_000)).cancelled_by(token.clone(), grace);
        let job = job.build().unwrap();
        let purpose =
            Purpose { recipe, item, marker: format!("job/done/{item}"), call: calling.index };
        let attempt = async |lease| self.work(purpose, &lease, work).await;
        let run = async {
            if occurrence.is_some() {
                let run = job.run_detailed(Occurrence::named(item.to_string()), attempt).await?;
                return Ok(describe(&run));
            }
            Ok(match job.run_now(attempt).await? {
                Run::Done(_) => Returned::Done { is_recorded: false },
                Run::Skipped(why) => Returned::Skipped(why),
            })
        };

        let run = AssertUnwindSafe(run).catch_unwind();
        let result = calling.with_shutdown(shutdown, &token, run).await;
        let call = calling.index;
        calling.finish(result.unwrap_or_else(|_| Err(failure("the work panicked"))), |one| *one);
        if work.spawns {
            self.drain(call, vec!["job".into()]).await;
        }
    }

    pub(super) async fn once(&self, key: u32, work: Work) {
        let kind = CallKind::Work { recipe: Recipe::Once, item: key.into(), payload: 0 };
        let calling = self.begin(kind, vec![format!("once/run/{key}")]);
        let marker = format!("once/done/{key}");
        let purpose =
            Purpose { recipe: Recipe::Once, item: key.into(), marker, call: calling.index };
        let once = Once::new(&self.locks, "once", REMEMBER).unwrap();
        let run = once
            .run_detailed(key.to_string(), async |lease| self.work(purpose, &lease, work).await);
        calling.finish(run.await, describe);
    }

    pub(super) async fn request(&self, key: u32, payload: u8, work: Work) {
        let kind = CallKind::Work { recipe: Recipe::Request, item: key.into(), payload };
        let calling = self.begin(kind, vec![format!("api/run/{key}")]);
        let marker = format!("api/done/{key}");
        let purpose =
            Purpose { recipe: Recipe::Request, item: key.into(), marker, call: calling.index };
        let app = self.clone();
        let respond = async move |lease: Lease| {
            // The work has a task of its own, which a crash must end too.
            let run = tokio::select! {
                biased;
                () = app.world().until(app.process.death) => Err(failure("the process crashed")),
                run = app.work(purpose, &lease, work) => run,
            };
            Ok([&[payload][..], &run?.to_be_bytes()].concat())
        };
        let request = async {
            let responses = Once::new(&self.locks, "api", REMEMBER)?.with_responses().await?;
            let request = responses.wait_at_most(ms(3_000)).request(key.to_string());
            request.unscoped().payload([payload]).run(respond).await
        };
        let reply = calling.finish(request.await, |reply| match reply {
            Reply::Fresh { finished, .. } => {
                Returned::Done { is_recorded: finished.recorded.is_ok() }
            }
            Reply::Rejected(why) => Returned::Rejected(*why),
            _ => Returned::Replayed,
        });
        if let Some(Reply::Replayed(response)) = reply {
            self.world().count("replayed response");
            let process = self.process.id;
            let at = self.world().now();
            let payloads = [payload, response[0]];
            let run = usize::from_be_bytes(response[1..].try_into().unwrap());
            self.world().history().replays.push(Replay { process, at, key, payloads, run });
        }
    }

    /// Does a recipe's work, and returns the index of this run.
    pub(super) async fn work(&self, purpose: Purpose, lease: &Lease, work: Work) -> Result<usize> {
        let Purpose { recipe, item, marker, call } = purpose;
        let world = self.world();
        let is_job = !matches!(recipe, Recipe::Once | Recipe::Request);
        let at_most = world.scenario.setup.job.at_most.map(ms).filter(|_| is_job);
        let terms = Terms { at_most, ..Terms::of_work(call, work.attention) };
        let holder = Holder::new(self, lease, Mode::Exclusive, terms);
        let task = work.spawns.then(|| holder.spawn(work.takes));
        self.log(format_args!("starts the work of {recipe:?} {item}"));
        world.count("runs of recipes");
        world.history().runs.push(WorkRun {
            process: self.process.id,
            recipe,
            item,
            marker,
            call,
            hold: holder.index,
            task: task.as_ref().map(|task| task.index),
            takes: ms(work.takes),
            began: world.now(),
            ended: world.now(),
            succeeded: false,
            has_failed: false,
            was_shut_down: false,
        });
        let index = world.history().runs.len() - 1;
        let _running = Running { app: self, index };
        let fails = self.process.rng(index).u8(..100) < work.fails;
        if fails && work.panics && is_job {
            holder.work(work.takes / 2).await;
            world.history().runs[index].has_failed = true;
            resume_unwind(Box::new(Injected));
        }

        let has_lasted = holder.work(work.takes).await;
        if let Some(task) = task.filter(|_| has_lasted) {
            task.join().await;
        }
        if !has_lasted || fails {
            world.history().runs[index].has_failed = true;
            return Err(failure("the work failed"));
        }
        self.log(format_args!("has finished the work of {recipe:?} {item}"));
        // The holder's watch is like a heartbeat. Once it has seen a loss, a job must not count as
        // done (guarantee J2).
        let is_lost = world.history().holds[holder.index].loss.is_some();
        if !(is_job && is_lost && work.attention != Attention::Blind) {
            world.count("successful runs");
            world.history().runs[index].succeeded = true;
        }
        Ok(index)
    }
}

/// Records the end of a run, even if it is dropped.
struct Running<'a> {
    app: &'a App,
    index: usize,
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let history = &mut *self.app.world().history();
        let run = &mut history.runs[self.index];
        run.ended = self.app.world().now();
        run.was_shut_down = history.calls[run.call].shutdown.is_some();
    }
}

fn describe<T>(run: &Run<Finished<T>>) -> Returned {
    match run {
        Run::Done(finished) => Returned::Done { is_recorded: finished.recorded.is_ok() },
        Run::Skipped(why) => Returned::Skipped(*why),
    }
}

/// Builds an error of a kind that the client never returns here.
fn failure(message: &'static str) -> Error {
    Error::new(ErrorKind::Foreign, message)
}
