//! Configuration as found in real deployments: quotes, line breaks, secret files and variables
//! injected by Kubernetes.

use std::io::Write as _;
use std::time::Duration;

use lock_core::registry::{LocksConfig, ProviderConfig, ProviderRegistry};
use lock_core::{Capability, Error, LockClient};
use lock_memory::MemoryProvider;

fn read(vars: &[(&str, &str)]) -> Result<LocksConfig, Error> {
    LocksConfig::from_vars(vars.iter().copied())
}

fn error_message(vars: &[(&str, &str)]) -> String {
    let error = read(vars).unwrap_err();
    assert!(error.is_misconfigured() && !format!("{error:#} {error:?}").contains("hunter2"));
    error.to_string()
}

#[tokio::test]
async fn surrounding_quotes_and_whitespace_are_ignored() {
    let vars = [
        ("LOCK_JOBS_URL", "\"memory://jobs\"\r\n"),
        ("LOCK_JOBS_TTL", " '2m' "),
        ("LOCK_JOBS_WAIT", ""), // treated as unset
        ("LOCK_DEFAULT", "jobs\r"),
        ("LOCK_OTHER_URL", "memory://"),
    ];
    let config = read(&vars).unwrap();
    let jobs = config.get("jobs").unwrap();
    assert_eq!((jobs.ttl(), jobs.wait()), (Some(Duration::from_secs(120)), None));
    assert_eq!(config.default_name(), Some("jobs"));
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    registry.connect_all(&config).await.unwrap().default_client().unwrap();
    registry.connect(" 'memory://jobs'\n").await.unwrap();
    // Names set in code are normalized too.
    let config = LocksConfig::new().with("jobs", ProviderConfig::new("memory://"));
    assert!(config.with_default("JOBS").check().is_ok());
}

#[cfg(feature = "serde")]
#[test]
fn file_values_are_parsed_like_variables() {
    let file = "default = ' JOBS '\n[providers.jobs]\nurl = ' memory://jobs '\nttl = '\"2m\"'";
    let config: LocksConfig = toml::from_str(file).unwrap();
    assert_eq!(config.default_name(), Some("jobs"));
    assert_eq!(config.get("jobs").unwrap().ttl(), Some(Duration::from_secs(120)));
    for (value, expected) in [
        ("30", "a duration with a unit, such as \"30s\""),
        ("'PT30S'", "must be a duration such as `30s`"),
        ("'5M'", "could be minutes or months"),
    ] {
        let file = format!("[providers.jobs]\nurl = 'memory://'\nttl = {value}");
        let message = toml::from_str::<LocksConfig>(&file).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn ambiguous_unit_capital_m_is_rejected() {
    let jobs = ("LOCK_JOBS_URL", "memory://");
    let message = error_message(&[jobs, ("LOCK_JOBS_TTL", "5M")]);
    assert!(message.contains("LOCK_JOBS_TTL") && message.contains("write `m`"), "{message}");
}

#[test]
fn url_can_be_read_from_a_file() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    writeln!(file, "\u{feff}redis://:hunter2@db-1").unwrap();
    let path = file.path().to_str().unwrap();
    let config = read(&[("LOCK_JOBS_URL_FILE", path), ("LOCK_JOBS_URL", "")]).unwrap();
    assert_eq!(config.get("jobs").unwrap().url(), "redis://:hunter2@db-1");

    let both = error_message(&[("LOCK_JOBS_URL_FILE", path), ("LOCK_JOBS_URL", "memory://")]);
    assert!(both.contains("LOCK_JOBS_URL and LOCK_JOBS_URL_FILE are both set"), "{both}");
    let missing = error_message(&[("LOCK_JOBS_URL_FILE", "/does/not/exist")]);
    assert!(missing.contains("`/does/not/exist`") && missing.contains("LOCK_JOBS_URL_FILE"));
    let mixed_up = error_message(&[("LOCK_JOBS_URL_FILE", "redis://:hunter2@db-1")]);
    assert!(mixed_up.contains("set LOCK_JOBS_URL instead"), "{mixed_up}");
}

/// Kubernetes injects these for every service whose name starts with `lock-`.
#[test]
fn kubernetes_service_variables_are_ignored() {
    let mut vars = vec![("LOCK_REDIS_URL", "redis://lock-redis/")];
    vars.extend([
        ("LOCK_REDIS_SERVICE_HOST", "10.0.171.239"),
        ("LOCK_REDIS_SERVICE_PORT", "6379"),
        ("LOCK_REDIS_SERVICE_PORT_TCP_REDIS", "6379"),
        ("LOCK_REDIS_PORT", "tcp://10.0.171.239:6379"),
        ("LOCK_REDIS_PORT_6379_TCP", "tcp://10.0.171.239:6379"),
        ("LOCK_REDIS_PORT_6379_TCP_PROTO", "tcp"),
        ("LOCK_REDIS_PORT_6379_TCP_ADDR", "10.0.171.239"),
        ("LOCK_REDIS_MASTER_SERVICE_HOST", "10.0.171.240"),
    ]);
    assert!(read(&vars).unwrap().names().eq(["redis"]));
    // A bare port was set by an operator, who expects it to take effect.
    let port = error_message(&[vars[0], ("LOCK_REDIS_PORT", "6380")]);
    assert!(port.contains("unknown environment variable LOCK_REDIS_PORT"), "{port}");
}

#[tokio::test]
async fn an_empty_configuration_is_reported_when_a_client_is_requested() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let config = read(&[("LOCK_URL", "memory://")]).unwrap(); // the name is missing
    let clients = registry.connect_all(&config).await.unwrap();
    assert_eq!(clients.names().count(), 0);
    for error in [clients.get("jobs").unwrap_err(), clients.default_client().unwrap_err()] {
        assert!(error.is_misconfigured(), "{error:?}");
        assert!(error.to_string().contains("such as `LOCK_JOBS_URL`"), "{error}");
    }
}

#[test]
fn process_local_store_can_be_rejected() {
    let needed = [Capability::CrossProcess];
    let error = LockClient::new(MemoryProvider::new()).require(needed).unwrap_err();
    assert!(error.is_unsupported() && error.to_string().contains("only to this process"));
    let stand_in = MemoryProvider::builder().as_stand_in().build();
    LockClient::builder(stand_in).require(needed).build().unwrap();
}
