//! The factory for `tiny://` URLs.

use std::sync::Arc;

use lock_core::backend::{LockProvider, ProviderFactory, ProviderUrl, async_trait};
use lock_core::{Error, Result};

use crate::TinyProvider;

/// Creates providers from URLs such as `tiny://localhost:6379`.
#[derive(Debug)]
pub struct TinyFactory;

#[async_trait]
impl ProviderFactory for TinyFactory {
    fn schemes(&self) -> &[&str] {
        &["tiny"]
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        url.options(&[])?; // this store has no options, so reject any that are given
        let has_login = url.username().is_some() || url.password().is_some();
        match url.hosts() {
            [(host, Some(port))] if !has_login && url.path().trim_matches('/').is_empty() => {
                Ok(Arc::new(TinyProvider::connect(&format!("{host}:{port}")).await?))
            }
            _ => Err(Error::misconfigured(
                "expected one host with its port and nothing else, as in `tiny://localhost:6379`",
            )),
        }
    }
}
