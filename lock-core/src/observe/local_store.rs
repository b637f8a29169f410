//! Warning that a job or an election runs on a store which other replicas cannot see.

use std::sync::{Once, OnceLock};

use super::RecipeEvent;
use crate::value::LockKey;

/// A warning that a client logs at most once, and only if it has been enabled.
#[derive(Debug)]
pub(crate) struct LocalStoreWarning {
    /// The provider's name in the configuration, and the setting that chose its store.
    configured: OnceLock<(String, String)>,
    logged: Once,
}

impl LocalStoreWarning {
    pub(super) const fn disabled() -> Self {
        Self { configured: OnceLock::new(), logged: Once::new() }
    }

    /// Enables the warning, for a process-local store that `setting` has selected.
    pub(crate) fn enable(&self, provider: &str, setting: String) {
        self.configured.get_or_init(|| (provider.to_owned(), setting));
    }

    /// Logs the warning if this is the first event of a job or an election.
    pub(crate) fn check(&self, name: &LockKey, event: &RecipeEvent) {
        let Some((provider, setting)) = self.configured.get() else { return };
        let (recipe, harm) = match event {
            RecipeEvent::Election(_) => ("election", "lead"),
            RecipeEvent::JobRun { .. }
            | RecipeEvent::JobMissed { .. }
            | RecipeEvent::JobState { .. }
            | RecipeEvent::JobPause { .. } => ("job", "run it"),
            RecipeEvent::OnceRun { .. } | RecipeEvent::Retrying(_) => return,
        };
        self.logged.call_once_force(|_| {
            tracing::warn!(
                "the {recipe} `{name}` uses the provider `{provider}`, whose locks are visible only \
                 to this process, so every replica will {harm}; choose a store that the replicas \
                 share ({setting})"
            );
        });
    }
}
