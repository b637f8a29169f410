//! A service whose replicas run in virtual time and are scraped as Prometheus would.

use std::time::{Duration, SystemTime};

use lock_core::clock::TokioClock;
use lock_core::observe::{Event, Observer};
use lock_core::{CancellationToken, Error, ErrorKind, LockClient};
use lock_memory::{Fault, Faults, MemoryProvider, Verb};
use lock_metrics::MetricsObserver;
use lock_recipes::{Election, Job, Schedule};
use metrics_exporter_prometheus::{
    Matcher, PrometheusBuilder, PrometheusHandle, PrometheusRecorder,
};
use tokio::time::sleep;

use crate::promtool::Series;

/// The buckets that the manual recommends.
const BUCKETS: [f64; 10] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0, 600.0, 3600.0];

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);

/// The simulated time at which a scenario starts, which is time zero for `promtool`.
const START: Duration = Duration::from_hours(20_000 * 24);

/// The replicas of a service, each with its own recorder.
pub(crate) struct Service {
    pub(crate) store: MemoryProvider,
    pub(crate) faults: Faults,
    pub(crate) replicas: Vec<LockClient>,
    recorders: Vec<PrometheusHandle>,
}

#[derive(Debug)]
struct WithRecorder(MetricsObserver, PrometheusRecorder);

impl Observer for WithRecorder {
    fn on_event(&self, event: &Event) {
        metrics025::with_local_recorder(&self.1, || self.0.on_event(event));
    }
}

impl Service {
    pub(crate) fn new(replicas: usize) -> Self {
        let clock = || TokioClock::starting_at(SystemTime::UNIX_EPOCH + START);
        let store = MemoryProvider::builder().clock(clock()).build();
        let faults = Faults::new();
        let replica = |_| {
            // No rule reads the buckets of the other histograms, and they would slow the test down.
            let builder = PrometheusBuilder::new().set_buckets(&[1.0]).unwrap();
            let waits = Matcher::Prefix("lock_acquire".into());
            let recorder =
                builder.set_buckets_for_metric(waits, &BUCKETS).unwrap().build_recorder();
            let handle = recorder.handle();
            let observer = MetricsObserver::new();
            let client = LockClient::builder(faults.around(store.clone())).clock(clock());
            (client.observer(WithRecorder(observer, recorder)).build().unwrap(), handle)
        };
        let (replicas, recorders) = (0..replicas).map(replica).unzip();
        Self { store, faults, replicas, recorders }
    }

    pub(crate) fn on_each_replica<F>(&self, task: impl Fn(LockClient) -> F)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.replicas.iter().for_each(|locks| drop(tokio::spawn(task(locks.clone()))));
    }

    /// Serves a job every ten minutes. Its work takes `takes`, and fails the first `failures` times
    /// on each replica.
    pub(crate) fn serve(&self, takes: Duration, failures: u32) {
        self.on_each_replica(|locks| async move {
            let job = Job::builder(&locks, "report").build()?;
            let mut runs = 0;
            let work = |_| {
                runs += 1;
                let result = if runs <= failures { Err("no data") } else { Ok(()) };
                after(takes, async move { result })
            };
            job.serve(Schedule::every(10 * MINUTE), work).await
        });
    }

    pub(crate) fn elect(&self, stop: &CancellationToken) {
        self.on_each_replica(|locks| {
            let election = Election::new(&locks, "outbox").cancelled_by(stop.clone());
            let candidate = election.candidate("replica").unwrap();
            async move { candidate.run(async |term| term.over().await).await }
        });
    }

    /// Makes every request fail between two minutes of the hour.
    pub(crate) fn fail(&self, kind: ErrorKind, from: u32, until: u32) {
        let faults = self.faults.clone();
        tokio::spawn(after(from * MINUTE, async move {
            for verb in
                [Verb::TryAcquire, Verb::Renew, Verb::Release, Verb::Inspect, Verb::ReadValue]
            {
                faults.always(verb, Fault::Fail(Error::new(kind, "injected")));
            }
            sleep((until - from) * MINUTE).await;
            faults.clear();
        }));
    }

    /// Lets an hour pass, and returns what Prometheus would have scraped.
    pub(crate) async fn scrape(&self) -> Series {
        let mut series = Series::new();
        for scrape in 0..=120 {
            let replicas = self.replicas.clone();
            let runtime = tokio::runtime::Handle::current();
            // A blocking task keeps virtual time from advancing while the observers catch up.
            let flush = move || replicas.iter().for_each(|locks| runtime.block_on(locks.flush()));
            tokio::task::spawn_blocking(flush).await.unwrap();
            for (instance, recorder) in self.recorders.iter().enumerate() {
                let target = format!("{{job=\"app\",instance=\"{instance}\",");
                for line in recorder.render().lines().filter(|line| line.starts_with("lock_")) {
                    let (name, value) = line.rsplit_once(' ').unwrap();
                    let mut value: f64 = value.parse().unwrap();
                    if name.starts_with("lock_job_deadline") && value > 0.0 {
                        value -= START.as_secs_f64();
                    }
                    let values = series.entry(name.replacen('{', &target, 1));
                    values.or_insert_with(|| "_ ".repeat(scrape)).push_str(&format!("{value} "));
                }
            }
            sleep(30 * SECOND).await;
        }
        series.values_mut().for_each(|values| values.truncate(values.len() - 1));
        series
    }
}

pub(crate) async fn after<F: Future>(time: Duration, future: F) -> F::Output {
    sleep(time).await;
    future.await
}
