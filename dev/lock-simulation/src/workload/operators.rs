//! The operators of a served job, who pause it, ask for attempts and read its status.

use lock_core::observe::RunOutcome;
use lock_core::{ErrorKind, Result};
use lock_recipes::{Job, JobRequest, JobStatus};

use super::App;
use crate::history::{Asked, CallKind, Status, Time};
use crate::scenario::{Millis, Race, ms};
use crate::world::date;

/// How long an operator waits for an attempt, before leaving the request to the replicas.
const PATIENCE: Millis = 60_000;

/// When an operator withdraws a request that has not ended.
#[derive(Clone, Copy)]
pub(super) struct Withdrawal {
    pub(super) after: Option<Millis>,
    pub(super) races: Option<Race>,
}

impl App {
    pub(super) async fn read_status(&self, job: &Job) -> Option<JobStatus> {
        let world = self.world();
        let began = world.now();
        let status = job.status().await.ok()??;
        let period = began..=world.now();
        let process = self.process.id;
        world.history().statuses.push(Status { process, period, status: status.clone() });
        Some(status)
    }

    async fn watch_status(&self, job: &Job, end: Time) {
        while self.world().now() < end {
            self.sleep(3_000).await;
            self.read_status(job).await;
        }
    }

    pub(super) async fn pause_job(&self, lasts: Millis, margin: Millis) {
        let world = self.world();
        let job = self.served_job().build().unwrap();
        // It ends by itself if the operator cannot resume it.
        let end = world.now() + 2 * ms(lasts) + ms(margin);
        world.history().widest_pause = Some(world.now()..=end);
        self.log(format_args!("pauses the job"));
        if self.call(CallKind::Operate, keys(), job.pause("test", Some(date(end)))).await.is_some()
        {
            world.count("paused job");
            world.history().pause = Some(world.now()..=end);
            tokio::select! {
                biased;
                () = self.sleep(lasts) => {}
                () = self.watch_status(&job, end) => {}
            }
            let mut history = world.history();
            history.pause = history.pause.take().map(|pause| *pause.start()..=world.now().min(end));
        }
        self.log(format_args!("resumes the job"));
        let began = world.now();
        if self.call(CallKind::Operate, keys(), job.resume()).await == Some(true) {
            world.history().resumed = Some(began..=world.now());
            if margin > 0 {
                self.watch_status(&job, end).await;
            }
        }
    }

    pub(super) async fn ask_job(&self, retry: bool, chooses: bool, withdrawal: Withdrawal) {
        let job = self.served_job().build().unwrap();
        let chosen = if retry && chooses { self.oldest_failure(&job).await } else { None };
        let asked =
            Asked { at: self.world().now(), occurrence: chosen.clone(), ..Asked::default() };
        let index = self.world().history().asked.len();
        self.world().history().asked.push(asked);
        self.log(format_args!("asks for a {}", if retry { "retry" } else { "run" }));
        let ask = async {
            let request = match chosen {
                Some(name) => job.request_retry_of(name).await?,
                None if retry => job.request_retry().await?,
                None => job.request_run().await?,
            };
            self.follow(&job, &request, index, withdrawal).await
        };
        tokio::select! {
            biased;
            () = self.sleep(PATIENCE) => {}
            _ = self.call(CallKind::Operate, keys(), ask) => {}
        }
    }

    async fn oldest_failure(&self, job: &Job) -> Option<String> {
        let history = self.read_status(job).await?.history;
        let oldest = history.into_iter().rfind(|run| run.outcome == Some(RunOutcome::Failed))?;
        self.world().count("chosen retry");
        oldest.occurrence
    }

    /// Waits for the request with this index, or withdraws it after a time.
    async fn follow(
        &self,
        job: &Job,
        request: &JobRequest,
        index: usize,
        withdrawal: Withdrawal,
    ) -> Result<()> {
        let world = self.world();
        self.log(format_args!("has asked for {}", request.occurrence()));
        world.history().asked[index].occurrence.get_or_insert_with(|| request.occurrence().into());
        world.history().asked[index].accepted = Some(world.now());
        self.read_status(job).await;
        let is_withdrawn = tokio::select! {
            biased;
            () = self.wait_to_withdraw(withdrawal) => {
                self.log(format_args!("withdraws the request"));
                world.history().asked[index].withdrawing = Some(world.now());
                request.withdraw().await?
            }
            result = request.finished() => match result {
                Err(error) if error.kind() == ErrorKind::TimedOut => {
                    world.history().asked[index].withdrawing = Some(world.now());
                    true
                }
                result => result.map(|_| false)?,
            },
        };
        if is_withdrawn {
            world.count("withdrawn request");
            world.history().asked[index].withdrawn = Some(world.now());
        }
        self.read_status(job).await;
        Ok(())
    }

    async fn wait_to_withdraw(&self, Withdrawal { after, races }: Withdrawal) {
        let world = self.world();
        let key = if races == Some(Race::Taking) { "served/control" } else { "served" };
        let attempts = || {
            let history = world.history();
            history
                .requests
                .get(key)
                .into_iter()
                .flatten()
                .rfind(|one| one.is_attempt())
                .map(|one| one.number)
        };
        let until_next_attempt = async {
            let before = attempts();
            let step = world.scenario.setup.round_trip(self.process.id).max(ms(10));
            while attempts() == before {
                self.process.sleep_true(world.now() + step).await;
            }
        };
        tokio::select! {
            biased;
            () = self.sleep(after.unwrap_or(PATIENCE)) => {}
            () = until_next_attempt, if races.is_some() => {}
        }
    }
}

fn keys() -> Vec<String> {
    vec!["served".into(), "served/control".into()]
}
