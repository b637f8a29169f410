//! Calls the closure that connects to the store, and repeats it if it fails or stalls.

use std::time::Duration;

use crate::base::failure::{Panics, catch_panic};

/// How long one call of the closure may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// The pause before each repetition.
const PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(4)];

/// Runs a case's setup until it succeeds, and passes each failure that it repeats to `on_repeat`.
///
/// The case has not sent a request yet, so a repetition cannot hide a wrong response.
pub(crate) async fn set_up<T, F: Future<Output = T>>(
    setup: impl Fn() -> F,
    panics: &Panics,
    mut on_repeat: impl FnMut(String),
) -> Result<T, String> {
    let mut pauses = PAUSES.into_iter();
    loop {
        // The async block lets a panic in the closure itself be caught too.
        let why = match tokio::time::timeout(TIMEOUT, catch_panic(async { setup().await })).await {
            Ok(Ok(ready)) => return Ok(ready),
            Ok(Err(panic)) => panics.describe(&*panic),
            Err(_) => format!("it did not finish within {TIMEOUT:?}"),
        };
        panics.clear();

        let Some(pause) = pauses.next() else {
            let times = PAUSES.len() + 1;
            return Err(format!("the setup failed {times} times, so nothing was tested: {why}"));
        };
        on_repeat(why);
        tokio::time::sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::pending;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_setup_is_repeated_twice() {
        for (stalls, is_ready) in [(2, true), (3, false)] {
            let calls = Cell::new(0);
            let mut repeats = Vec::new();
            let setup = || async {
                if calls.replace(calls.get() + 1) < stalls {
                    pending::<()>().await;
                }
            };
            let outcome = set_up(setup, &Panics::default(), |why| repeats.push(why)).await;
            assert_eq!(outcome.is_ok(), is_ready, "{outcome:?}");
            assert_eq!(repeats, ["it did not finish within 120s"; 2]);
        }
    }
}
