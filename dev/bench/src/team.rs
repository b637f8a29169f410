//! Starts worker processes and gives them orders.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use crate::library::{Claim, Library};
use crate::turn::{Turn, verify, verify_limit};
use crate::worker::{Job, Load, Order};

/// A worker process, which is killed on drop.
pub(crate) struct Worker {
    child: Child,
    orders: ChildStdin,
    replies: BufReader<ChildStdout>,
}

impl Worker {
    /// Starts a build of this program as a worker.
    pub(crate) fn start(program: &Path, library: Library, url: &str) -> Result<Self> {
        let job = serde_json::to_string(&Job { library, url: url.to_owned() })?;
        Self::spawn(Command::new(program).args(["worker", &job]))
    }

    /// Starts any program that speaks the workers' protocol, and waits until it is ready.
    pub(crate) fn spawn(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("cannot run {:?}", command.get_program()))?;
        let (orders, replies) = child.stdin.take().zip(child.stdout.take()).context("no pipes")?;
        let mut worker = Self { child, orders, replies: BufReader::new(replies) };
        worker.receive()?;
        Ok(worker)
    }

    pub(crate) fn send(&mut self, order: Order) -> Result<()> {
        let line = serde_json::to_string(&order)? + "\n";
        self.orders.write_all(line.as_bytes()).context("a worker has exited")
    }

    pub(crate) fn receive(&mut self) -> Result<Vec<Turn>> {
        let mut line = String::new();
        ensure!(self.replies.read_line(&mut line)? > 0, "a worker has exited");
        serde_json::from_str(&line).context("invalid reply from a worker")
    }

    pub(crate) fn call(&mut self, order: Order) -> Result<Vec<Turn>> {
        self.send(order)?;
        self.receive()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Starts several identical workers.
pub(crate) fn start(size: u32, program: &Path, library: Library, url: &str) -> Result<Vec<Worker>> {
    (0..size).map(|_| Worker::start(program, library, url)).collect()
}

/// Runs a load in all workers concurrently, and verifies the turns.
pub(crate) fn run(team: &mut [Worker], load: Load) -> Result<Vec<Turn>> {
    send(team, load, Order::Run)?;
    let mut turns = receive(team)?;
    match load.claim {
        Claim::Exclusive | Claim::Set(_) => verify(&mut turns)?,
        Claim::Permits { limit, count } => verify_limit(&turns, limit / count)?,
        Claim::Shared => {}
    }
    Ok(turns)
}

/// Gives every worker an order for the load, with its own task numbers.
pub(crate) fn send(team: &mut [Worker], load: Load, order: impl Fn(Load) -> Order) -> Result<()> {
    for (worker, index) in team.iter_mut().zip(0..) {
        worker.send(order(Load { first_task: index * load.tasks, ..load }))?;
    }
    Ok(())
}

/// Waits for the turns of all workers.
pub(crate) fn receive(team: &mut [Worker]) -> Result<Vec<Turn>> {
    let mut turns = Vec::new();
    for worker in team {
        turns.append(&mut worker.receive()?);
    }
    Ok(turns)
}

/// Measures every contender once per round, and returns each contender's results.
///
/// The order rotates, so that a slow phase of the machine affects all contenders alike.
pub(crate) fn interleave<C, T>(
    rounds: usize,
    contenders: &mut [C],
    mut measure: impl FnMut(&mut C) -> Result<T>,
) -> Result<Vec<Vec<T>>> {
    let count = contenders.len();
    let mut results: Vec<_> = contenders.iter().map(|_| Vec::new()).collect();
    for round in 0..rounds {
        for index in (0..count).map(|index| (index + round) % count) {
            results[index].push(measure(&mut contenders[index])?);
        }
    }
    Ok(results)
}
