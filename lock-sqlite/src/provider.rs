//! The provider for a database file.

use std::path::Path;

use lock_core::backend::{ProviderInfo, require_runtime};
use lock_core::{LockProvider, Result, forward};
use lock_register::RegisterProvider;

use crate::connection::blocking;
use crate::file::{locate, resolve};
use crate::host::require_supported_system;
use crate::register::File;

/// Caps in-flight requests, since extra ones would only queue for the file.
const MAX_REQUESTS: usize = 32;

/// A lock provider for processes on one host, backed by a SQLite file.
///
/// Clones share the connections.
///
/// # Examples
///
/// ```
/// # mod leasehold { pub use lock_core::*; pub use lock_sqlite as sqlite; }
/// use leasehold::LockClient;
/// use leasehold::sqlite::SqliteProvider;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> lock_core::Result<()> {
/// # let directory = tempfile::tempdir().unwrap();
/// # let path = directory.path().join("locks.db");
/// let locks = LockClient::new(SqliteProvider::open(path).await?);
/// let guard = locks.lock("backup").try_acquire().await?;
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SqliteProvider(RegisterProvider<File>);

impl SqliteProvider {
    /// Opens a database file, creating it if necessary. Its directory must exist.
    ///
    /// The path can be relative, unlike in a URL. The file can be your application's database,
    /// since locks use their own table, `lock_records`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::Misconfigured`] if the path is unsuitable, for example on a network
    /// file system, and [`ErrorKind::Denied`] if this user cannot write to it. Returns
    /// [`ErrorKind::Unsupported`] on systems other than Linux and macOS, such as Windows.
    ///
    /// [`ErrorKind::Misconfigured`]: lock_core::ErrorKind::Misconfigured
    /// [`ErrorKind::Denied`]: lock_core::ErrorKind::Denied
    /// [`ErrorKind::Unsupported`]: lock_core::ErrorKind::Unsupported
    pub async fn open(path: impl AsRef<Path>) -> Result<Self> {
        Ok(Self::open_without_queue(path).await?.with_queue())
    }

    pub(crate) async fn open_without_queue(path: impl AsRef<Path>) -> Result<Self> {
        require_supported_system()?;
        require_runtime()?;
        let path = path.as_ref().to_owned();

        let provider = blocking(move || {
            let located = locate(&path)?;
            // Links stay unresolved, so that the provider notices when one is changed.
            let path = std::path::absolute(&path).unwrap_or_else(|_| located.clone());
            let file = File::open(&path)?;

            // A lazy provider only knows the path as written, and the file may be a symbolic link.
            let info = info()
                .with_store_id(store_name(&located))
                .with_store_alias(store_name(&path))
                .with_store_alias(store_name(&resolve(&path)));
            Ok(RegisterProvider::new(file, info).with_values())
        })
        .await?;

        // Many users of a lock file exit too soon for a background sweep to finish.
        provider.sweep().await;
        Ok(Self(provider))
    }

    /// Serves waiters in arrival order. Every provider from [`open`](Self::open) does that, and
    /// only a URL with `queue=off` gives one that does not.
    #[must_use]
    pub fn with_queue(self) -> Self {
        Self(self.0.with_queue())
    }
}

/// Returns the store id or alias for a path.
pub(crate) fn store_name(path: &Path) -> String {
    format!("sqlite {}", path.display())
}

pub(crate) fn info() -> ProviderInfo {
    ProviderInfo::new("sqlite").with_max_requests(MAX_REQUESTS)
}

#[deny(clippy::missing_trait_methods)]
impl LockProvider for SqliteProvider {
    forward!(|this| this.0 => LockProvider);
}
