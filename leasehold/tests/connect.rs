//! Selecting a store through the facade. `cargo xtask test builds` also runs these tests
//! without any features.

use std::sync::Arc;

use leasehold::backend::{ProviderFactory, ProviderUrl, async_trait};
use leasehold::memory::MemoryProvider;
use leasehold::registry::LocksConfig;
use leasehold::{LockClient, LockProvider, Result};

#[tokio::test]
async fn a_url_either_has_a_store_or_names_the_missing_feature() {
    for (url, feature, is_enabled) in [
        ("valkey://127.0.0.1", "redis", cfg!(feature = "redis")),
        ("redis+cluster://127.0.0.1", "redis-cluster", cfg!(feature = "redis-cluster")),
        ("redis+sentinel://127.0.0.1/main", "redis-sentinel", cfg!(feature = "redis-sentinel")),
        ("postgresql://app@127.0.0.1/app", "postgres", cfg!(feature = "postgres")),
        ("mariadb://app@127.0.0.1/app", "mysql", cfg!(feature = "mysql")),
        ("etcd://127.0.0.1:2379", "etcd", cfg!(feature = "etcd")),
        ("k8s://billing", "kubernetes", cfg!(feature = "kubernetes")),
        (
            "dynamodb://id:secret@locks?endpoint=http://127.0.0.1",
            "dynamodb",
            cfg!(feature = "dynamodb"),
        ),
        ("s3://id:secret@locks?endpoint=http://127.0.0.1", "s3", cfg!(feature = "s3")),
        ("az://account:a2V5@locks?endpoint=http://127.0.0.1", "azure", cfg!(feature = "azure")),
        ("gs://locks?endpoint=http://127.0.0.1", "gcs", cfg!(feature = "gcs")),
        ("sqlite:///locks.db", "sqlite", cfg!(feature = "sqlite")),
    ] {
        let separator = if url.contains('?') { '&' } else { '?' };
        match leasehold::connect(&format!("{url}{separator}connect=lazy")).await {
            Ok(_) => assert!(is_enabled, "{url}"),
            Err(error) => {
                assert!(!is_enabled && error.is_misconfigured(), "{error}");
                assert!(error.to_string().contains(&format!("`{feature}` feature")), "{error}");
            }
        }
    }
}

#[tokio::test]
async fn only_named_memory_stores_are_shared_between_calls() -> Result<()> {
    for (url, is_shared) in [("memory://", false), ("memory://named", true)] {
        let _guard = leasehold::connect(url).await?.lock("k").acquire().await?;
        assert_eq!(leasehold::connect(url).await?.inspect("k").await?.is_free(), !is_shared);
    }
    Ok(())
}

/// A third-party store with one scheme.
#[derive(Debug)]
struct Custom([&'static str; 1], MemoryProvider);

#[async_trait]
impl ProviderFactory for Custom {
    fn schemes(&self) -> &[&str] {
        &self.0
    }

    async fn connect(&self, _: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        Ok(Arc::new(self.1.clone()))
    }
}

#[tokio::test]
async fn third_party_factories_can_add_or_take_over_a_scheme() -> Result<()> {
    let store = MemoryProvider::new();
    let registry = leasehold::registry()
        .register(Custom(["custom"], store.clone()))?
        .replacing(Custom(["mysql"], store.clone()));
    for url in ["custom://", "mysql://"] {
        let _guard = registry.connect(url).await?.lock(url).acquire().await?;
        assert!(!LockClient::new(store.clone()).inspect(url).await?.is_free());
    }
    Ok(())
}

#[tokio::test]
async fn only_the_default_provider_is_connected() -> Result<()> {
    let connect = async |vars: &[(&str, &str)]| {
        leasehold::registry().connect_default(&LocksConfig::from_vars(vars.iter().copied())?).await
    };
    let vars = [("LOCK_A_URL", "unknown://"), ("LOCK_B_URL", "memory://"), ("LOCK_DEFAULT", "b")];
    assert_eq!(connect(&vars).await?.name(), Some("b"));

    let ambiguous = connect(&vars[..2]).await.unwrap_err().to_string();
    assert!(ambiguous.contains("`LOCK_DEFAULT`") && ambiguous.contains("a, b"), "{ambiguous}");
    let empty = connect(&[]).await.unwrap_err().to_string();
    assert!(empty.contains("_URL`"), "{empty}");
    Ok(())
}
