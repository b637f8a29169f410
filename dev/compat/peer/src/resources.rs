//! A sample of the tokens that `fence` and `fence_reader` record in SQL stores.
//!
//! The fixtures contain this sample, so it must never change.

use lock_core::FencingToken;

use crate::Result;

/// One call of `fence` or `fence_reader`.
pub(crate) struct Access {
    /// The URL of the database, without the options of the lock provider.
    pub(crate) url: String,
    pub(crate) resource: String,
    pub(crate) token: FencingToken,
    pub(crate) is_reader: bool,
}

/// Makes the call in a transaction, and returns whether the token was accepted.
pub(crate) trait Fence: AsyncFn(Access) -> Result<bool> {}

impl<F: AsyncFn(Access) -> Result<bool>> Fence for F {}

/// Records a writer with token 10 and a reader with token 20.
pub(crate) async fn write(fence: impl Fence, url: &str, prefix: &str) -> Result {
    expect(fence, url, prefix, &[(10, false, true), (20, true, true)]).await
}

/// Checks that a reader needs at least the writer's token, and a writer at least the reader's.
pub(crate) async fn check(fence: impl Fence, url: &str, prefix: &str) -> Result {
    let calls = [(9, true, false), (10, true, true), (19, false, false), (20, false, true)];
    expect(fence, url, prefix, &calls).await
}

async fn expect(fence: impl Fence, url: &str, prefix: &str, calls: &[(u64, bool, bool)]) -> Result {
    for &(token, is_reader, is_accepted) in calls {
        let access = Access {
            url: url.split_once('?').map_or(url, |(url, _)| url).to_owned(),
            resource: format!("{prefix}ledger"),
            token: FencingToken::new(token).ok_or("the token is zero")?,
            is_reader,
        };
        assert_eq!(fence(access).await?, is_accepted, "token {token}, reader: {is_reader}");
    }
    Ok(())
}
