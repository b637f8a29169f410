//! Runs one case of the register suite, on the calling thread.

use std::cell::RefCell;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_core::Result;
use lock_register::Register;

use crate::base::failure::Panics;
use crate::base::pins::Pins;
use crate::base::skip::{Skip, SkipKind};
use crate::running::{CaseReport, report, setup};
use crate::tracking::resend::{Resends, Resent};

/// A case is considered hung if it gets no response for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

thread_local! {
    static RUN: RefCell<Run> = RefCell::default();
}

/// The state of the case that this thread is running.
#[derive(Default)]
struct Run {
    /// When the latest response arrived. `None` during the setup, which has its own timeout.
    progress: Option<Instant>,
    resends: Arc<Resends>,
    repeated_setups: Vec<String>,
    skip: Option<Skip>,
}

/// Runs one of the cases in `all`, and records its outcome.
pub fn report(
    suite: &'static str,
    name: &'static str,
    all: &[&str],
    pins: Option<&str>,
    case: impl Future<Output = Option<Skip>>,
) {
    let started = Instant::now();
    let mut lacks = None;
    let result = Panics::catch(|| run(async { lacks = case.await }));
    let Run { resends, repeated_setups, skip, .. } = RUN.take();
    let report = CaseReport::new(result.map(|()| lacks.or(skip)));
    let report = CaseReport { resent: resends.count(), repeated_setups, ..report };
    let pins = pins.map(Pins::parse).unwrap_or_default();
    report::record(suite, name, report.pinned(&pins, name, all), started.elapsed(), all.len());
}

/// Returns the reason to skip `case` for this register, if there is one.
pub fn skip(case: &str, register: &impl Register) -> Option<Skip> {
    let lacks = case.starts_with("if_there_are_batches") && register.as_batches().is_none();
    lacks
        .then(|| Skip { kind: SkipKind::Unsupported, reason: "the register has no batches".into() })
}

/// Runs a case, and fails it if a request hangs.
pub fn run(case: impl Future<Output = ()>) {
    RUN.set(Run { progress: Some(Instant::now()), ..Run::default() });
    let hang = async {
        while RUN.with_borrow(|run| run.progress.is_none_or(|at| at.elapsed() < RESPONSE_TIMEOUT)) {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("failed to build a tokio runtime").block_on(async {
        tokio::select! {
            biased;
            () = case => {}
            () = hang => panic!("a request hangs: there was no response for {RESPONSE_TIMEOUT:?}"),
        }
    });
}

/// Opens a case's connections, and tries again if that fails or stalls.
pub async fn connect<T, F: Future<Output = T>>(connect: impl Fn() -> F) -> T {
    RUN.with_borrow_mut(|run| run.progress = None);
    let on_repeat = |why| RUN.with_borrow_mut(|run| run.repeated_setups.push(why));
    let connected = setup::set_up(connect, &Panics::of_this_thread(), on_repeat).await;
    record_progress();
    connected.unwrap_or_else(|why| resume_unwind(Box::new(why)))
}

pub(super) fn record_progress() {
    RUN.with_borrow_mut(|run| run.progress = Some(Instant::now()));
}

/// Reports the case as skipped, because it could not check all that it should.
pub(super) fn record_inconclusive(reason: String) {
    RUN.with_borrow_mut(|run| run.skip = Some(Skip { kind: SkipKind::Inconclusive, reason }));
}

/// Sends a request, and resends it if its connection turns out to be closed.
pub(super) async fn send<T, F: Future<Output = Result<T>>>(
    request: impl FnMut() -> F,
) -> Result<T> {
    Ok(send_in_detail(request).await?.response)
}

/// Like [`send`], for a request whose response depends on its earlier copies.
pub(super) async fn send_in_detail<T, F: Future<Output = Result<T>>>(
    request: impl FnMut() -> F,
) -> Result<Resent<T>> {
    let resends = RUN.with_borrow(|run| Arc::clone(&run.resends));
    let response = resends.send_in_detail(request).await;
    record_progress();
    response
}
