//! Collects the panics of a case instead of printing them, so that its failure is reported once.

use std::any::Any;
use std::cell::RefCell;
use std::fmt::Write as _;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, PanicHookInfo, catch_unwind, set_hook, take_hook};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, Once};
use std::task::Poll;

use lock_core::__private::locked;

use super::{in_plain_words, message};

thread_local! {
    static COLLECTOR: RefCell<Option<Panics>> = const { RefCell::new(None) };
}

/// The panics on the threads of one run of a case, oldest first.
#[derive(Clone, Default)]
pub(crate) struct Panics(Arc<Mutex<Vec<Panic>>>);

struct Panic {
    text: String,
    location: String,
}

impl Panics {
    /// Collects all further panics of this thread. They are still printed if `RUST_BACKTRACE` is
    /// `full`. Many CI systems set it to 1, which should not repeat every message.
    pub(crate) fn collect_on_this_thread(&self) {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let wants_backtraces =
                std::env::var_os("RUST_BACKTRACE").is_some_and(|on| on == "full");
            let before = take_hook();
            set_hook(Box::new(move |panic| {
                // The thread-local is unavailable while the thread is exiting.
                let collector = COLLECTOR.try_with(|one| one.borrow().clone()).ok().flatten();
                collector.iter().for_each(|panics| panics.add(panic));
                if collector.is_none() || wants_backtraces {
                    before(panic);
                }
            }));
        });
        COLLECTOR.set(Some(self.clone()));
    }

    /// Returns the collector of this thread, or an empty one.
    pub(crate) fn of_this_thread() -> Self {
        COLLECTOR.with_borrow(Clone::clone).unwrap_or_default()
    }

    /// Runs a function on this thread, and turns its panic into a [description](Self::describe).
    pub(crate) fn catch<T>(function: impl FnOnce() -> T) -> std::thread::Result<T> {
        let panics = Self::default();
        let outer = COLLECTOR.take();
        panics.collect_on_this_thread();
        let outcome = catch_unwind(AssertUnwindSafe(function));
        COLLECTOR.set(outer);
        outcome.map_err(|panic| Box::new(panics.describe(&*panic)) as _)
    }

    /// Describes the panic that ended a case, with its location and the first unrelated panic.
    pub(crate) fn describe(&self, panic: &(dyn Any + Send)) -> String {
        let outer = message(panic);
        let panics = self.all();
        let is_quoted =
            |one: &Panic| outer.contains(&one.text) || outer.contains(&format!("{:?}", one.text));

        // If the case only passed on the panic of a task, that one says what is wrong.
        let task = panics.iter().find(|one| outer.contains("JoinError::Panic") && is_quoted(one));
        let text = task.map_or(outer, |task| &task.text);

        let mut described = in_plain_words(text);
        if let Some(own) = panics.iter().rfind(|one| one.text == text)
            && !text.contains("; at ")
        {
            let _ = write!(described, "\nat {}", own.location);
        }
        if let Some(Panic { text, location }) = panics.iter().find(|one| !is_quoted(one)) {
            let _ = write!(described, "\na task also panicked, at {location}: {text}");
        }
        described
    }

    pub(crate) fn clear(&self) {
        self.all().clear();
    }

    fn add(&self, panic: &PanicHookInfo<'_>) {
        let text = message(panic.payload()).to_owned();
        let location = panic.location().map(|at| format!("{}:{}", at.file(), at.line()));
        self.all().push(Panic { text, location: location.unwrap_or_default() });
    }

    fn all(&self) -> MutexGuard<'_, Vec<Panic>> {
        locked(&self.0)
    }
}

/// Runs a future and catches its panic.
pub(crate) async fn catch_panic<T>(future: impl Future<Output = T>) -> std::thread::Result<T> {
    let mut future = pin!(future);
    poll_fn(|context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
        Ok(Poll::Pending) => Poll::Pending,
        Ok(Poll::Ready(output)) => Poll::Ready(Ok(output)),
        Err(panic) => Poll::Ready(Err(panic)),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn panic_of_a_task_is_described_instead_of_its_join_error() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let case = async { tokio::spawn(async { panic!("the key's \"holder\"") }).await.unwrap() };
        let panic = Panics::catch::<()>(|| runtime.block_on(case)).unwrap_err();
        let lines: Vec<_> = message(&*panic).lines().collect();
        assert_matches!(lines[..], ["the key's \"holder\"", at] if at.contains(file!()));
    }
}
