//! Random schedules, checked against the model.

use crate::schedules::play_random_schedules;
use crate::subject::Subject;

/// The store responds as the reference model allows, under random schedules of every operation,
/// mode and hook by several owners on several keys.
pub(crate) async fn random_schedules_match_the_model(subject: &Subject) {
    play_random_schedules(subject).await;
}
