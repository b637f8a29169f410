//! The replicas of a served job.

use std::time::Duration;

use lock_core::CancellationToken;
use lock_recipes::{CatchUp, JobBuilder, Schedule};

use super::App;
use super::gauges::with_gauges;
use super::recipes::Purpose;
use crate::history::{CallKind, Recipe, Replica, Returned};
use crate::scenario::{JobSetup, Millis, Shutdown, Times, Work, ms};
use crate::world::date;

impl App {
    pub(super) fn served_job(&self) -> JobBuilder {
        let JobSetup { attempts, catches_up_all, .. } = self.world().scenario.setup.job;
        let job = self.job("served").attempts(attempts);
        let job = job.catch_up(if catches_up_all { CatchUp::All } else { CatchUp::Latest });
        job.backoff(ms(500), ms(4_000)).starting_at(date(ms(1)))
    }

    pub(super) async fn serve(
        &self,
        job: JobBuilder,
        lasts: Millis,
        work: Work,
        times: Times,
        listens: bool,
    ) {
        let job = if listens { job.accept_requests() } else { job };
        let world = self.world();
        let every = |periods| Schedule::every(periods * ms(world.scenario.setup.job.period));
        let schedule = match times {
            Times::Usual => every(1),
            Times::Respelled => every(1).or(every(3)),
            Times::Halved => every(2),
        };
        if times != Times::Usual {
            world.count("changed schedule");
        }
        let calling = self.begin(CallKind::Serve, vec!["served".into()]);
        let call = calling.index;
        let replica = world.history().replicas.len();
        let process = self.process.id;
        let serves = world.now()..=world.now() + ms(lasts);
        world.history().replicas.push(Replica { process, serves, times, listens, call });
        let token = CancellationToken::new();
        let crash = token.clone().drop_guard(); // ends the background tasks of a dead process
        let shutdown = Shutdown { after: lasts, grace: 1_000 };
        let job = job.cancelled_by(token.clone(), ms(shutdown.grace)).build().unwrap();
        let attempt = async |run: lock_recipes::JobRun| {
            let item = millis(run.scheduled().duration_since(date(Duration::ZERO)).unwrap());
            let is_scheduled = !run.occurrence().to_string().starts_with("run-");
            let is_requested = run.is_requested();
            if is_requested {
                world.count("requested attempt");
            }
            let recipe = Recipe::Serve { replica, is_scheduled, is_requested };
            let marker = format!("served/done/{}", run.occurrence());
            self.work(Purpose { recipe, item, marker, call }, run.lease(), work).await.map(drop)
        };
        let serve = Box::pin(with_gauges(world, replica, job.serve(schedule, attempt)));
        let result = calling.with_shutdown(Some(shutdown), &token, serve).await;
        calling.finish(result, |()| Returned::Ok);
        if work.spawns {
            self.drain(call, vec!["served".into()]).await;
        }
        drop(crash);
    }

    /// Serves the job until it is up to date, and records how many occurrences it accounts for.
    pub(crate) async fn settle_job(&self, limit: Duration) {
        let world = self.world();
        let job = self.served_job().build().unwrap();
        let period = world.scenario.setup.job.period;
        let end = world.now() + limit;
        let has_halved = world.history().replicas.iter().any(|one| one.times == Times::Halved);
        let observe = async {
            loop {
                self.sleep(700).await;
                // The store's clock may show only whole seconds.
                let was_due = millis(world.now()).saturating_sub(1_000) / period;
                let Some(status) = self.read_status(&job).await else { continue };
                let due = millis(world.now()) / period;
                let counted = status.succeeded + status.failed + status.missed + status.paused;
                world.history().occurrences = Some((due, counted));
                world.history().successes = status.succeeded;
                let is_up_to_date = was_due == due
                    && status.next > Some(status.now)
                    && status.running.is_none()
                    && status.retry_at.is_none();
                if counted >= due || has_halved && is_up_to_date || world.now() >= end {
                    break;
                }
            }
        };
        let replica = self.served_job().catch_up(CatchUp::Latest).at_least(Duration::ZERO);
        let work = Work::default();
        tokio::select! {
            biased;
            () = observe => {}
            () = Box::pin(self.serve(replica, millis(limit), work, Times::Usual, false)) => {}
        }
    }
}

fn millis(time: Duration) -> Millis {
    time.as_millis().try_into().unwrap()
}
