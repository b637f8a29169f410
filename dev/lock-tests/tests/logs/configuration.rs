//! Warnings and errors about a configuration that would work, but probably not as intended.

use lock_core::observe::{RecipeEvent, Role, RunOutcome};
use lock_core::registry::{LocksConfig, ProviderConfig, ProviderRegistry};
use lock_core::{LockClient, LockKey};
use lock_memory::MemoryProvider;
use tracing::Level;

use super::Log;

const URL: &str = "redis://:hunter2@host";

fn file() -> LocksConfig {
    LocksConfig::new().with("jobs", ProviderConfig::new("memory://"))
}

fn shared_file() -> LocksConfig {
    LocksConfig::new().with("jobs", ProviderConfig::new("redis://staging"))
}

/// Applies the variables, which must fail.
#[track_caller]
fn refusal(config: LocksConfig, vars: &[(&str, &str)]) -> String {
    let error = config.with_vars(vars.iter().copied()).expect_err(vars[0].0);
    assert!(error.is_misconfigured() && !format!("{error:?}").contains("hunter2"), "{error:?}");
    error.to_string()
}

fn warnings(test: impl Future<Output = ()>) -> Vec<String> {
    let log = Log::default();
    log.capture(Level::WARN, true, test);
    assert!(!log.text().contains("hunter2"), "{}", log.text());
    log.text().lines().map(str::to_owned).collect()
}

/// Applies the variables, which must succeed.
fn warnings_about(config: LocksConfig, vars: &[(&str, &str)]) -> Vec<String> {
    warnings(async { drop(config.with_vars(vars.iter().copied()).unwrap()) })
}

#[track_caller]
fn assert_one(warnings: &[String], parts: &[&str]) {
    let [warning] = warnings else { panic!("expected one warning with {parts:?}: {warnings:?}") };
    assert!(parts.iter().all(|part| warning.contains(part)), "{parts:?}: {warning}");
}

/// Misspellings of a variable that sets the URL of `jobs`, with their values and the right name.
const MISSPELT_URLS: [(&str, &str, &str); 12] = [
    ("LOCK_JOB_URL", URL, "LOCK_JOBS_URL"),
    ("LOCK_URL", URL, "LOCK_JOBS_URL"),
    ("LOCK_JOBS", URL, "LOCK_JOBS_URL"),
    ("LOCKS_JOBS_URL", URL, "LOCK_JOBS_URL"),
    ("LOCK__JOBS__URL", URL, "LOCK_JOBS_URL"),
    ("LOCK_PROVIDERS_JOBS_URL", URL, "LOCK_JOBS_URL"),
    ("lock_jobs_url", URL, "LOCK_JOBS_URL"),
    ("LOCK_JBOS_URI", URL, "LOCK_JOBS_URL"),
    ("LOCK_DEFAULT_URL", URL, "LOCK_JOBS_URL"),
    ("LEASEHOLD_URL", URL, "LOCK_JOBS_URL"),
    ("LOCK_URL_FILE", "/hunter2", "LOCK_JOBS_URL_FILE"),
    ("LOCK_URL", ":hunter2@host:6379", "LOCK_JOBS_URL"),
];

#[test]
fn misspelt_url_is_logged_if_the_store_is_shared() {
    for (variable, value, meant) in MISSPELT_URLS {
        let parts = [format!("variable {variable} "), format!("did you mean {meant}?")];
        assert_one(&warnings_about(shared_file(), &[(variable, value)]), &[&parts[0], &parts[1]]);
    }
}

#[test]
fn misspelt_url_is_refused_unless_the_memory_store_is_confirmed() {
    for (variable, value, meant) in MISSPELT_URLS {
        let error = refusal(file(), &[(variable, value)]);
        let advice = format!("rename the variable to {meant}, or set LOCK_JOBS_URL=memory:// ");
        assert!(error.contains(&format!(" {variable} ")) && error.contains(&advice), "{error}");

        let config = file().with_vars([(variable, value), ("LOCK_JOBS_URL", "memory://")]);
        assert_eq!(config.unwrap().get("jobs").unwrap().url(), "memory://");
    }
}

#[test]
fn refusal_depends_on_the_provider_that_was_meant() {
    let mixed = || shared_file().with("cache", ProviderConfig::new("memory://cache?prefix=a:"));
    for variable in ["LOCK_CAHCE_URL", "LOCK_URL"] {
        assert!(refusal(mixed(), &[(variable, URL)]).contains("LOCK_CACHE_URL=memory://"));
    }
    // Both providers were meant to use the same server.
    refusal(mixed(), &[("LOCKS_CACHE_URL", URL), ("LOCK_JOBS_URL", URL)]);

    for variable in ["LOCK_JOB_URL", "LOCK_URL"] {
        let logged = warnings_about(mixed().with_default("jobs"), &[(variable, URL)]);
        assert_one(&logged, &["did you mean LOCK_JOBS_URL?"]);
    }
    // The application has read this variable itself.
    assert_eq!(warnings_about(mixed(), &[("LOCK_URL", "redis://staging")]), [""; 0]);
}

#[test]
fn misspelt_default_is_refused_if_the_memory_store_stays_the_default() {
    let config = || file().with("prod", ProviderConfig::new(URL)).with_default("jobs");
    let error = refusal(config(), &[("LOCK_DEFUALT", "prod")]);
    assert!(error.contains("rename the variable to LOCK_DEFAULT,"), "{error}");

    config().with_vars([("LOCK_DEFUALT", "prod"), ("LOCK_JOBS_URL", "memory://")]).unwrap();
    config().with_vars([("LOCK_DEFAULTS", "strict")]).unwrap();
}

#[test]
fn similar_variable_that_names_no_shared_store_is_only_logged() {
    for variable in [
        ("LOCK_URL", "https://doors.example/hunter2"),
        ("LOCK_URL", "/api/lock"),
        ("LOCK_LOGS_URL", "HTTP://logs"),
        ("LOCK_JOB_URL", "memory://other"),
        ("LOCKS_JOBS_ARN", "arn:aws:dynamodb"),
    ] {
        assert_one(&warnings_about(file(), &[variable]), &["did you mean"]);
    }
}

#[test]
fn other_misspelt_variable_is_logged_with_the_right_spelling() {
    for (variable, value, meant) in [
        ("LOCK_TTL", "10s", "LOCK_JOBS_TTL"),
        ("LOCK_JOB_TTL", "10s", "LOCK_JOBS_TTL"),
        ("LOCK_DEFUALT", "jobs", "LOCK_DEFAULT"),
    ] {
        let parts = [format!("variable {variable} "), format!("did you mean {meant}?")];
        assert_one(&warnings_about(file(), &[(variable, value)]), &[&parts[0], &parts[1]]);
    }
}

#[test]
fn suggestion_fits_the_configured_providers() {
    let two = || shared_file().with("cache", ProviderConfig::new("redis://cache"));
    for (config, variable, meant) in [
        (LocksConfig::new(), "LOCK_URL", "LOCK_<NAME>_URL?"),
        (LocksConfig::new(), "locks_app_url", "LOCK_APP_URL?"),
        (two(), "LOCK_URL", "LOCK_<NAME>_URL?"),
        (two().with_default("jobs"), "LOCK_URL", "LOCK_JOBS_URL?"),
        (two().with_default("jobs"), "LOCK_CAHCE_URL", "LOCK_CACHE_URL?"),
    ] {
        assert_one(&warnings_about(config, &[(variable, URL)]), &[meant]);
    }
}

#[test]
fn variable_that_adds_a_provider_to_the_file_is_logged() {
    let added = ("LOCK_SCHEDULER_URL", URL);
    let parts = ["LOCK_SCHEDULER_URL adds the provider `scheduler`", "configured: jobs"];
    assert_one(&warnings_about(file(), &[added]), &parts);
    // Both of these are deliberate.
    assert_eq!(warnings_about(LocksConfig::new(), &[added]), [""; 0]);
    assert_eq!(warnings_about(file(), &[added, ("LOCK_DEFAULT", "SCHEDULER")]), [""; 0]);
}

#[test]
fn legitimate_variables_are_not_logged() {
    let others = [
        ("LOCK_HELD_KEY", "jobs"),
        ("LOCK_HELD_PROVIDER", "redis"),
        ("LOCK_HELD_FENCING_TOKEN", "7"),
        ("LOCK_TESTKIT_SEED", "7"),
        ("LOCK_TESTKIT_CHILD_URL", URL),
        ("LOCK_TEST_POSTGRES", "/usr/bin"),
        ("LOCK_JOBS_SERVICE_HOST", "10.0.0.1"),
        ("LOCK_JOB_PORT", "tcp://10.0.0.1:6379"),
        ("LOCK_SERVICE_HOST", "10.0.0.1"),
        ("LOCK_SERVICE_PORT", "6379"),
        ("LOCK_PORT", "tcp://10.0.0.1:6379"),
        ("LOCK_PORT_6379_TCP", "tcp://10.0.0.1:6379"),
        ("LOCK_PORT_6379_TCP_ADDR", "10.0.0.1"),
        ("LOCKS_PORT", "tcp://10.0.0.1:6379"),
        ("LEASEHOLD_PORT", "tcp://10.0.0.1:6379"),
        ("LOCK_TEST_MYSQL", "mysql://host"),
        ("LOCKCTL_URL", URL),
        ("LOCK_JOBS_TTL", "10s"),
        ("LOCK_DEFAULT", "jobs"),
        ("LOCK_FILE", "/run/app.lock"),
        ("LOCK_TIMEOUT", "5"),
        ("LOCK_WAIT", ""),
        ("CLOCK_URL", URL),
        ("JOBS_URL", URL),
    ];
    assert_eq!(warnings_about(file(), &others), [""; 0]);
    // The right variable is set as well, or the application has read its own.
    let both = [("LOCK_URL", URL), ("LOCK_JOBS_URL", "memory://other")];
    assert_eq!(warnings_about(file(), &both), [""; 0]);
    assert_eq!(warnings_about(file(), &[("LOCKS_URL", "memory://")]), [""; 0]);
}

const ELECTION: RecipeEvent = RecipeEvent::Election(Role::Standby);
const JOB: RecipeEvent = RecipeEvent::JobState { last_success: None, deadline: None };
const RUN: RecipeEvent = RecipeEvent::JobRun { outcome: RunOutcome::Succeeded, took: None };

fn registry() -> ProviderRegistry {
    ProviderRegistry::new().register(lock_memory::factory()).unwrap()
}

fn report(locks: &LockClient, event: RecipeEvent) {
    locks.report(&LockKey::new("nightly").unwrap(), event);
}

#[test]
fn job_or_election_on_a_configured_local_store_is_logged_once() {
    for (event, recipe) in [(ELECTION, "election"), (JOB, "job"), (RUN, "job")] {
        let logged = warnings(async {
            let locks = registry().connect_default(&file()).await.unwrap();
            report(&locks, event.clone());
            report(&locks.clone(), event);
        });
        let start = format!("the {recipe} `nightly` uses the provider `jobs`");
        assert_one(&logged, &[&start, "only to this process", "`url` in the configuration"]);
    }
}

#[test]
fn local_store_is_not_logged_if_chosen_in_code_or_used_for_plain_locks() {
    let logged = warnings(async {
        report(&LockClient::new(MemoryProvider::new()), ELECTION);
        report(&registry().connect("memory://").await.unwrap(), ELECTION);
        let locks = registry().connect_default(&file()).await.unwrap();
        locks.lock("k").run(async |_| ()).await.unwrap();
        report(&locks, RecipeEvent::OnceRun { outcome: RunOutcome::Succeeded, took: None });
    });
    assert_eq!(logged, [""; 0]);
}

/// Creates stores that claim to be shared between processes.
#[derive(Debug)]
struct Shared;

#[async_trait::async_trait]
impl lock_core::backend::ProviderFactory for Shared {
    fn schemes(&self) -> &[&str] {
        &["memory"]
    }

    async fn connect(
        &self,
        _: &lock_core::backend::ProviderUrl,
    ) -> lock_core::Result<std::sync::Arc<dyn lock_core::LockProvider>> {
        Ok(std::sync::Arc::new(MemoryProvider::builder().as_stand_in().build()))
    }
}

#[test]
fn election_on_a_shared_store_is_not_logged() {
    let logged = warnings(async {
        report(&registry().replacing(Shared).connect_default(&file()).await.unwrap(), ELECTION);
    });
    assert_eq!(logged, [""; 0]);
}

#[test]
fn suspicious_prefix_is_logged_once() {
    let registry = ProviderRegistry::new().register(lock_memory::factory()).unwrap();
    let connect = async { drop(registry.connect("memory://?prefix=my app:").await.unwrap()) };
    assert_one(&warnings(connect), &["`prefix`", "a space"]);
}

#[test]
fn unexpanded_prefix_is_refused_and_its_encoding_keeps_the_keys() {
    let logged = warnings(async {
        let registry = registry();
        let error = registry.connect("memory://one?prefix=${APP}:").await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains("`%24`"), "{error}");

        let encoded = registry.connect("memory://one?prefix=%24{APP}:").await.unwrap();
        let _held = encoded.lock("k").acquire().await.unwrap();
        let plain = registry.connect("memory://one").await.unwrap();
        assert!(!plain.inspect("${APP}:k").await.unwrap().is_free());
    });
    assert_eq!(logged, [""; 0]);
}
