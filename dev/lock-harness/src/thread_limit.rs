//! Kills a server that a test has overloaded.

use std::fs;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use crate::{Signal, signal};

/// Watches a process until it is dropped. Without `/proc`, it does nothing.
#[derive(Debug)]
pub(crate) struct ThreadLimit {
    _running: Sender<()>,
}

impl ThreadLimit {
    #[allow(clippy::print_stderr, reason = "it explains why the test fails")]
    pub(crate) fn watch(process: u32, max_threads: usize) -> Self {
        let (running, dropped) = channel();
        std::thread::spawn(move || {
            while dropped.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout)
            {
                let threads =
                    fs::read_dir(format!("/proc/{process}/task")).map_or(0, Iterator::count);
                if threads > max_threads {
                    eprintln!("killing the server, which has {threads} threads");
                    return signal(Signal::KILL, process);
                }
            }
        });
        Self { _running: running }
    }
}
