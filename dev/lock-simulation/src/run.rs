//! Runs a scenario in paused time, on one thread.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::check::{Coverage, Excuses, Rule, Verdict, Violation, check};
use crate::history::History;
use crate::keys::{Keys, key_name};
use crate::process::Process;
use crate::scenario::{Action, Fault, FaultKind, Scenario, ms};
use crate::stores::stored;
use crate::workload::App;
use crate::world::World;

/// How long the applications may take after the last step or fault.
pub(crate) const PATIENCE: Duration = Duration::from_hours(2);

/// How long background work may go on after the last call. Recording a success is retried for a
/// minute, and then the release for another.
const CLEAN_UP: Duration = Duration::from_mins(3);

pub(crate) const AUDIT_INTERVAL: Duration = Duration::from_secs(1);

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violations of the guarantees.
    pub violations: Vec<Violation>,
    /// What happened, if the run was traced.
    pub timeline: Vec<(Duration, String)>,
    pub(crate) tally: BTreeMap<&'static str, u64>,
    pub(crate) excuses: Excuses,
    pub(crate) outside: BTreeMap<Rule, u64>,
    pub(crate) coverage: Coverage,
    pub(crate) took: Duration,
}

impl Outcome {
    /// Returns the first violation that blocks a release, or else the first of all.
    pub fn worst(&self) -> Option<&Violation> {
        self.violations.iter().min_by_key(|violation| violation.severity)
    }
}

/// Runs a scenario and checks its history.
pub fn run(scenario: &Scenario) -> Outcome {
    execute(scenario, false)
}

/// Like [`run`], but also records the timeline.
pub fn trace(scenario: &Scenario) -> Outcome {
    execute(scenario, true)
}

fn execute(scenario: &Scenario, is_traced: bool) -> Outcome {
    fastrand::seed(scenario.setup.seed);
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    record_panics();
    let mut history = runtime.block_on(simulate(scenario.clone(), is_traced));
    history.panics = PANICS.take().unwrap_or_default();
    let Verdict { violations, excuses, outside, coverage, rare } = check(&scenario.setup, &history);
    history.tally.extend(rare.into_iter().map(|what| (what, 1)));
    Outcome {
        violations,
        excuses,
        outside,
        coverage,
        timeline: history.lines,
        tally: history.tally,
        took: history.end,
    }
}

thread_local! {
    /// The panics of the current run, which the client or the runtime would otherwise swallow.
    static PANICS: RefCell<Option<Vec<String>>> = const { RefCell::new(None) };
}

/// Starts recording this thread's panics, and prints only the first. Injected ones bypass the hook.
fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let is_first = PANICS.with_borrow_mut(|panics| {
                panics.as_mut().is_none_or(|panics| {
                    panics.push(panic.to_string().replace('\n', " "));
                    panics.len() == 1
                })
            });
            if is_first {
                print(panic);
            }
        }));
    });
    PANICS.set(Some(Vec::new()));
}

async fn simulate(scenario: Scenario, is_traced: bool) -> History {
    let world = World::new(scenario, is_traced);
    let scenario = &world.scenario;
    let mut apps = BTreeMap::new();
    let mut tasks = JoinSet::new();
    for fault in scenario.faults.iter().filter(|fault| fault.aim.is_none()) {
        tasks.spawn(inject(Arc::clone(&world), *fault));
    }
    let mut app = |process, time| {
        let process = Process::at(&world, process, time)?;
        let app = apps.entry((process.id, process.life));
        Some(app.or_insert_with(|| App { locks: process.connect(), process }).clone())
    };
    for step in &scenario.steps {
        app(step.process, ms(step.at)).map(|app| tasks.spawn(app.perform(step.clone())));
    }
    let starts = scenario.steps.iter().map(|step| ms(step.at));
    let calm = starts.chain(scenario.faults.iter().map(Fault::end)).max().unwrap_or_default();

    let finish = async {
        while let Some(result) = tasks.join_next().await {
            if let Err(error) = result {
                world.history().leftovers.push(format!("an application failed: {error}"));
            }
        }
    };
    tokio::select! {
        biased;
        () = finish => {}
        () = audit(&world, calm + PATIENCE) => {
            // The calls that are still open are judged by the checker.
            world.history().stuck_at = Some(world.now());
        }
    }
    drop(tasks);
    world.disarm().await;
    // Only a replica that is faster than the schedule can bring the job up to date.
    let setup = &scenario.setup;
    let is_fast = |id: &usize| setup.operation(*id) * 20 < ms(setup.job.period.min(setup.ttl));
    if scenario.steps.iter().any(|step| matches!(step.action, Action::Serve { .. }))
        && let Some(process) = (0..setup.processes.len()).find(is_fast)
    {
        app(process, world.now()).unwrap().settle_job(CLEAN_UP).await;
    }
    world.history().end = world.now();
    audit(&world, world.now() + ms(20_000)).await;
    sleep(CLEAN_UP).await;
    for app in apps.into_values() {
        find_leftovers(&world, app).await;
    }
    // A request in the backlog of a throttled node is a task too.
    for node in &world.nodes {
        world.until(node.busy_until()).await;
    }
    sleep(CLEAN_UP).await;
    let tasks = Handle::current().metrics().num_alive_tasks();
    let mut history = world.history();
    history.leftovers.extend((tasks > 0).then(|| format!("{tasks} tasks are still running")));
    history.faults = world.all_faults().collect();
    std::mem::take(&mut history)
}

/// Applies the part of a fault that does not follow from the time alone.
async fn inject(world: Arc<World>, fault: Fault) {
    let node = &world.nodes[fault.node.unwrap_or(0)];
    let mut restore = None;
    if let FaultKind::Restore(age) = fault.kind {
        world.until(fault.start().saturating_sub(ms(age))).await;
        restore = Some(node.snapshot());
    }
    world.until(fault.start()).await;
    let Fault { kind, process, node: number, .. } = fault;
    let who = process.map(|id| format!(" p{id}"));
    let which = number.map(|id| format!(" n{id}"));
    let name = format!("{kind:?}{}{}", who.unwrap_or_default(), which.unwrap_or_default());
    world.log(format_args!("FAULT {name} begins"));
    match kind {
        FaultKind::Pause | FaultKind::Crash => {
            world.hit(kind, process.unwrap_or(0), None, Keys::ALL, fault.start()..=fault.end());
        }
        FaultKind::Wipe | FaultKind::Restore(_) => {
            world.count(kind.name());
            restore.map_or_else(|| node.wipe(), |restore| restore());
        }
        _ => {}
    }
    world.until(fault.end()).await;
    world.log(format_args!("FAULT {name} ends"));
}

/// Records what the store holds for the keys that are in use, until a time.
async fn audit(world: &World, end: Duration) {
    let mut seen = 0;
    let mut keys = BTreeSet::new();
    while world.now() < end {
        sleep(AUDIT_INTERVAL).await;
        let history = world.history();
        let uses = history.calls.iter().enumerate().filter(|(_, call)| call.kind.uses_keys());
        let uses = uses.filter(|(index, call)| *index >= seen || call.ended.is_none());
        let in_use: BTreeSet<_> = uses.flat_map(|(_, call)| &call.keys).cloned().collect();
        seen = history.calls.len();
        drop(history);
        keys.extend(in_use.iter().cloned());
        keys.retain(|key| {
            let (leases, _) = stored(world, key);
            let is_relevant = in_use.contains(key) || !leases.is_empty();
            world.history().audits.entry(key.clone()).or_default().push((world.now(), leases));
            is_relevant
        });
    }
}

/// Checks that an idle client counts nothing as in use, and has all of its request slots.
async fn find_leftovers(world: &World, App { process, locks }: App) {
    let mut found = Vec::new();
    let counts = locks.counts();
    if counts.held + counts.acquiring > 0 {
        found.push(format!("p{} has {counts:?}", process.id));
    }
    // The first request reconnects, which may outlast its timeout.
    if let Some(max) = locks.info().max_requests()
        && locks.inspect("probe").await.is_ok()
    {
        sleep(ms(20_000)).await;
        // A fifth of the slots is reserved for renewals and releases.
        let slots = u32::try_from(max - max.div_ceil(5)).unwrap().min(12);
        let requests = || world.history().tally.get("requests").copied().unwrap_or(0);
        let before = requests();
        let mut sent = 0;
        let probes = join_all((0..slots).map(|key| locks.inspect(key_name(key))));
        let mut probes = std::pin::pin!(tokio::task::unconstrained(probes));
        if probes.as_mut().now_or_never().is_none() {
            sent = requests() - before;
            let _ = timeout(CLEAN_UP, probes).await;
        }
        if sent < slots.into() {
            found.push(format!("p{} sends only {sent} of {slots} requests at once", process.id));
        }
    }
    world.history().leftovers.append(&mut found);
}
