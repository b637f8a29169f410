//! Logging in to AWS.

mod environment;
mod http;
mod sources;

use std::time::Duration;

pub use environment::Account;
pub use http::SdkHttp;

use crate::Keys;

/// Creates the cache for AWS's keys. Those without an expiry are refreshed as often as in the SDK.
pub fn keys<T: Clone + Send + 'static>() -> Keys<T> {
    let advice = if sources::hides_credentials_file() {
        "failed to get AWS credentials; `AWS_SHARED_CREDENTIALS_FILE` is empty, which hides \
         `~/.aws/credentials`, so unset it if you need that file"
    } else {
        "failed to get AWS credentials; try `aws sts get-caller-identity` with the same variables \
         and profile"
    };
    Keys::new(advice, Duration::from_mins(15))
}
