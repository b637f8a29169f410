//! A worker, as the measuring process sees it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result};

use crate::worker::{Counters, Job, Order};

/// A process that is killed when this is dropped.
pub(crate) struct Worker(Child);

impl Worker {
    /// Starts a worker, and waits until it has connected.
    pub(crate) fn hire(job: &Job) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("worker").arg(serde_json::to_string(job)?);
        let mut worker = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        worker.ask(Order::Report)?;
        Ok(worker)
    }

    pub(crate) fn ask(&mut self, order: Order) -> Result<Counters> {
        let pipes = self.0.stdin.as_mut().zip(self.0.stdout.as_mut());
        let (orders, answers) = pipes.context("a worker has no pipes")?;
        writeln!(orders, "{}", serde_json::to_string(&order)?).context("a worker has failed")?;
        let line = BufReader::new(answers).lines().next().context("a worker has failed")?;
        Ok(serde_json::from_str(&line?)?)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
