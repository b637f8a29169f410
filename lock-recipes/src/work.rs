//! Calling an async closure repeatedly, although its futures borrow from it.

use tokio::sync::Mutex;

/// Makes an [`AsyncFnMut`] callable through a shared reference.
///
/// The recipes' loops take a `FnMut` whose futures cannot borrow from the closure, which rules out
/// `async move` closures and those that change a capture. A closure that borrows a `Work` fits.
pub(crate) struct Work<W>(Mutex<W>);

impl<W> Work<W> {
    pub(crate) fn new(work: W) -> Self {
        Self(Mutex::new(work))
    }

    /// Calls the closure. This never waits for the mutex, because a recipe drops each future before
    /// it starts the next.
    pub(crate) async fn call<A, T>(&self, argument: A) -> T
    where
        W: AsyncFnMut(A) -> T,
    {
        (*self.0.lock().await)(argument).await
    }
}
