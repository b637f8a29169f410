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

fn with_url_file(path: &str, more: &str) -> Result<LocksConfig, toml::de::Error> {
    toml::from_str(&format!("[providers.jobs]\nurl_file = '{path}'\n{more}"))
}

#[tokio::test]
async fn configuration_file_can_name_a_url_file() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().to_str().unwrap();
    let config = with_url_file(path, "").unwrap();
    let with_vars = |vars: &[(&str, &str)]| config.clone().with_vars(vars.iter().copied());

    let empty = [with_vars(&[]).unwrap_err(), registry.connect_all(&config).await.unwrap_err()];
    for error in empty {
        assert_names_once(&format!("{error:#}"), &["named by `url_file`", "is empty"]);
    }

    std::fs::write(&file, "\u{feff}memory://a\r\n").unwrap();
    assert_eq!(with_vars(&[]).unwrap().get("jobs").unwrap().url(), "memory://a");
    registry.connect_all(&config).await.unwrap();

    drop(file);
    assert_names_once(&with_vars(&[]).unwrap_err().to_string(), &["failed to read", "`url_file`"]);
    let overridden = with_vars(&[("LOCK_JOBS_URL", "memory://b")]).unwrap();
    assert_eq!(overridden.get("jobs").unwrap().url(), "memory://b");
}

#[test]
fn url_file_must_be_absolute_and_alone() {
    for path in ["secrets/url", "~/url", "", "redis://:hunter2@host"] {
        let error = with_url_file(path, "").unwrap_err();
        assert_names_once(error.message(), &["`jobs`", "`url_file`", "an absolute path"]);
    }
    let path = std::path::absolute("url").unwrap();
    let both = with_url_file(path.to_str().unwrap(), "url = 'redis://:hunter2@host'").unwrap_err();
    assert_names_once(both.message(), &["`jobs`", "`url` and `url_file`"]);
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

/// Asserts that a message has each part exactly once, and no password.
#[track_caller]
fn assert_names_once(message: &str, parts: &[&str]) {
    for part in parts {
        assert_eq!(message.matches(part).count(), 1, "{part}: {message}");
    }
    assert!(!message.contains("hunter2"), "{message}");
}

#[test]
fn file_may_leave_the_url_to_the_environment() {
    let file: LocksConfig = toml::from_str("[providers.jobs]\nttl = '10s'").unwrap();
    let config = file.clone().with_vars([("LOCK_JOBS_URL", "memory://")]).unwrap();
    let jobs = config.get("jobs").unwrap();
    assert_eq!((jobs.url(), jobs.ttl()), ("memory://", Some(Duration::from_secs(10))));

    assert_names_once(&file.check().unwrap_err().to_string(), &["LOCK_JOBS_URL", "`with_env`"]);
    let unset = file.with_vars([("LOCK_JOB_URL", "memory://")]).unwrap_err();
    assert_names_once(&format!("{unset:#}"), &["`jobs`", "`url`", "LOCK_JOBS_URL"]);
}

#[test]
fn parser_message_names_the_provider_and_the_field() {
    for (line, field) in [
        ("ttl = '30'", "`ttl`"),
        ("wait = 30", "`wait`"),
        ("request_timeout = '5M'", "`request_timeout`"),
        ("url = 5", "`url`"),
        ("uri = 'redis://:hunter2@host'", "`uri`"),
    ] {
        let file = format!("[providers.cache]\n[providers.jobs]\n{line}");
        let error = toml::from_str::<LocksConfig>(&file).unwrap_err();
        assert_names_once(error.message(), &["`jobs`", field, "in the configuration"]);
        assert!(error.to_string().contains("line 3"), "{error}");
    }
    for (file, part) in [
        ("[providers]\njobs = 'redis://:hunter2@host'", "`jobs`"),
        ("default = 5", "`default`"),
        ("providers = 5", "`providers`"),
    ] {
        assert_names_once(toml::from_str::<LocksConfig>(file).unwrap_err().message(), &[part]);
    }
    let twice = r#"{"providers": {"jobs": {"ttl": "1s", "ttl": "2s"}}}"#;
    let error = serde_json::from_str::<LocksConfig>(twice).unwrap_err();
    assert_names_once(&error.to_string(), &["`jobs`", "duplicate field `ttl`"]);
}

#[test]
fn provider_can_be_deserialized_alone_or_from_a_sequence() {
    for json in [r#"{"url": "memory://", "ttl": "2s"}"#, r#"["memory://", "2s"]"#] {
        let config: ProviderConfig = serde_json::from_str(json).unwrap();
        assert_eq!((config.url(), config.ttl()), ("memory://", Some(Duration::from_secs(2))));
    }
}

#[test]
fn wrong_name_is_reported_with_its_source() {
    let jobs = ("LOCK_JOBS_URL", "memory://");
    let comment = error_message(&[jobs, ("LOCK_DEFAULT", "jobs # hunter2")]);
    assert_names_once(&comment, &["LOCK_DEFAULT must not contain a comment"]);
    assert_names_once(&error_message(&[("LOCK_A-B_URL", "memory://")]), &["LOCK_A-B_URL"]);
    let file = read(&[jobs]).unwrap().with_default("job").check().unwrap_err();
    assert_names_once(&file.to_string(), &["`job`", "`default` in the configuration"]);
}

#[test]
fn unreadable_url_file_reports_its_cause_once() {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(b"\xff\xfe").unwrap();
    let error = read(&[("LOCK_JOBS_URL_FILE", file.path().to_str().unwrap())]).unwrap_err();
    assert_names_once(&format!("{error:#}"), &["LOCK_JOBS_URL_FILE", "it is not UTF-8 text"]);
}

#[tokio::test]
async fn connect_error_names_the_field_and_its_source() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let file = LocksConfig::new().with("jobs", ProviderConfig::new("memory://"));
    for (variable, value, field) in [
        ("LOCK_JOBS_URL", "memroy://:hunter2@host", "`url`"),
        ("LOCK_JOBS_URL", "memory://?colour=red", "`url`"),
        ("LOCK_JOBS_TTL", "0s", "`ttl`"),
        ("LOCK_JOBS_REQUEST_TIMEOUT", "0s", "`request_timeout`"),
    ] {
        let config = file.clone().with_vars([(variable, value)]).unwrap();
        let error = registry.connect_all(&config).await.unwrap_err();
        for message in [format!("{error}"), format!("{error:#}")] {
            assert_names_once(&message, &["`jobs`", field, variable]);
        }
    }

    let config = file.with_vars([("LOCK_JOBS_TTL", "10s")]).unwrap();
    let shared = registry.connect_all_with(&config, |_, it| it.require([Capability::CrossProcess]));
    assert_names_once(&shared.await.unwrap_err().to_string(), &["`url` in the configuration"]);
    // The variable is not to blame for a value that the code has replaced.
    let replaced = registry.connect_all_with(&config, |_, it| it.ttl(Duration::ZERO));
    assert_eq!(replaced.await.unwrap_err().to_string(), "the provider named `jobs` cannot be used");
}

#[tokio::test]
async fn url_keeps_its_source_while_only_its_options_change() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let config = read(&[("LOCK_JOBS_URL", "memory://a")]).unwrap();
    let from_variable = config.get("jobs").unwrap();
    let from_file = &ProviderConfig::new("memory://a").with_url_file("secrets/url");
    for (original, url, source) in [
        (from_variable, "memory://a?colour=red", "`url` from LOCK_JOBS_URL"),
        (from_file, "memory://a?colour=red", "`url` from the file `secrets/url`"),
        (from_variable, "memory://b?colour=red", "`url` in the configuration"),
    ] {
        let config = LocksConfig::new().with("jobs", original.clone().with_url(url));
        assert_names_once(&registry.connect_all(&config).await.unwrap_err().to_string(), &[source]);
    }
}

#[tokio::test]
async fn url_that_fails_with_a_variable_says_that_it_is_not_expanded() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let connect = async |url: &str| {
        registry.connect_all(&LocksConfig::new().with("jobs", ProviderConfig::new(url))).await
    };
    for (url, is_mentioned) in
        [("${JOBS_URL}", true), ("memory://a?colour=${RED}", true), ("memory://a?colour=$", false)]
    {
        let error = format!("{:#}", connect(url).await.unwrap_err());
        assert_eq!(error.matches("are not expanded").count(), usize::from(is_mentioned), "{error}");
    }
}
