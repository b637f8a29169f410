//! Store ids, which keep a quorum from counting one store twice.

use crate::subject::Subject;

/// Two providers on one store report the same store id, or at least share an alias.
///
/// Ids are optional, so the case is skipped if either provider reports none.
pub(crate) async fn q1_providers_of_one_store_report_the_same_id(subject: &Subject) {
    let Some(another) = subject.require_another() else { return };
    let first = subject.provider().info();
    let second = another.info();
    if first.shares_store_with(second) {
        return;
    }
    match (first.store_id(), second.store_id()) {
        (Some(first), Some(second)) => panic!(
            "two providers on one store report different store ids, `{first}` and `{second}`, so \
             a quorum would count that store twice"
        ),
        _ => subject.unsupported("the provider reports no store id"),
    }
}

#[cfg(test)]
mod tests {
    use lock_memory::MemoryProvider;

    use super::*;

    #[tokio::test]
    #[should_panic(expected = "report different store ids")]
    async fn different_ids_fail_the_case() {
        let subject = Subject::new(MemoryProvider::new()).another(MemoryProvider::new());
        q1_providers_of_one_store_report_the_same_id(&subject).await;
    }
}
