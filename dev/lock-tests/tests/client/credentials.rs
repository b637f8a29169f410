//! Rotating passwords and certificates, against a simulated server.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::{
    Attempt, Claim, ProviderFactory, ProviderInfo, ProviderUrl, Release, Renewal, Ttl, async_trait,
};
use lock_core::connection::{CredentialSource, Credentials, Login, Secrets, TlsFiles};
use lock_core::registry::{LocksConfig, ProviderRegistry};
use lock_core::{Capabilities, Error, ErrorKind, Lock, LockClient, LockProvider, Result};
use lock_memory::MemoryProvider;
use tempfile::NamedTempFile;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// A server that needs a new connection for every request.
#[derive(Clone, Debug, Default)]
struct Server {
    store: MemoryProvider,
    password: Arc<Mutex<String>>,
    rejected: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn set_password(&self, password: &str) {
        *self.password.lock().unwrap() = password.into();
    }

    async fn log_in(&self, login: &Login) -> Result<()> {
        login
            .open(|secrets| async move {
                sleep(Duration::from_millis(1)).await;
                let given = secrets.password().unwrap_or_default();
                if given == *self.password.lock().unwrap() {
                    return Ok(());
                }
                self.rejected.lock().unwrap().push(given.into());
                Err(Error::new(ErrorKind::Denied, "the password is wrong"))
            })
            .await
    }
}

#[derive(Debug)]
struct Connected<T>(Server, Arc<Login>, T);

#[async_trait]
impl ProviderFactory for Server {
    fn schemes(&self) -> &[&str] {
        &["store"]
    }

    fn describe(&self, _: &ProviderUrl) -> Result<Option<(ProviderInfo, Capabilities)>> {
        Ok(Some((self.store.info().clone(), Capabilities::default())))
    }

    async fn connect(&self, url: &ProviderUrl) -> Result<Arc<dyn LockProvider>> {
        let login = Login::new("h:1", url.connection_options(&[], &[])?.credentials(url)?);
        let login = login.with_source(url.credential_source().cloned());
        self.log_in(&login).await?;
        Ok(Arc::new(Connected(self.clone(), Arc::new(login), ())))
    }
}

impl LockProvider for Connected<()> {
    fn info(&self) -> &ProviderInfo {
        self.0.store.info()
    }

    fn lock(&self, claim: Claim) -> Arc<dyn Lock> {
        Arc::new(Connected(self.0.clone(), Arc::clone(&self.1), self.0.store.lock(claim)))
    }
}

#[async_trait]
impl Lock for Connected<Arc<dyn Lock>> {
    async fn try_acquire(&self) -> Result<Attempt> {
        self.0.log_in(&self.1).await?;
        self.2.try_acquire().await
    }

    async fn renew(&self, ttl: Ttl) -> Result<Renewal> {
        self.0.log_in(&self.1).await?;
        self.2.renew(ttl).await
    }

    async fn release(&self) -> Result<Release> {
        self.0.log_in(&self.1).await?;
        self.2.release().await
    }
}

/// Returns a server with the password `old`, and a client that reads `url` from a file.
async fn connect(url: &str) -> (Server, NamedTempFile, LockClient) {
    let server = Server::default();
    let file = NamedTempFile::new().unwrap();
    server.set_password("old");
    std::fs::write(&file, url).unwrap();
    let config = LocksConfig::from_vars([("LOCK_A_URL_FILE", file.path().to_str().unwrap())]);
    let registry = ProviderRegistry::new().register(server.clone()).unwrap();
    (server, file, registry.connect_default(&config.unwrap()).await.unwrap())
}

#[tokio::test(start_paused = true)]
async fn late_secret_costs_no_lock_and_few_logins() {
    let (server, file, locks) = connect("store://u:old@h").await;
    let held = locks.lock("held").ttl(Duration::from_secs(15)).acquire().await.unwrap();
    server.set_password("new");
    let acquisitions: JoinSet<_> = (0..50).map(|n| locks.lock(format!("k{n}")).acquire()).collect();
    sleep(Duration::from_millis(100)).await;
    server.rejected.lock().unwrap().clear();
    sleep(Duration::from_secs(10)).await;
    std::fs::write(&file, "store://u:new@h").unwrap();
    for acquired in acquisitions.join_all().await {
        acquired.unwrap().release().await.unwrap();
    }
    let rejected = server.rejected.lock().unwrap().len();
    assert!((20..=40).contains(&rejected), "{rejected} logins in 10 s");
    sleep(Duration::from_secs(60)).await;
    held.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn url_file_of_a_configuration_file_is_reread() {
    let server = Server::default();
    let file = NamedTempFile::new().unwrap();
    server.set_password("old");
    std::fs::write(&file, "store://u:old@h").unwrap();
    let text = format!("providers.a.url_file = '{}'", file.path().display());
    let config: LocksConfig = toml::from_str(&text).unwrap();
    let registry = ProviderRegistry::new().register(server.clone()).unwrap();
    let locks = registry.connect_default(&config).await.unwrap();
    let held = locks.lock("k").acquire().await.unwrap();

    server.set_password("new");
    std::fs::write(&file, "store://u:new@h").unwrap();
    sleep(Duration::from_secs(60)).await;
    held.release().await.unwrap();
}

/// Ten seconds is the default TTL of an election.
#[tokio::test(start_paused = true)]
async fn lease_survives_a_secret_that_is_late_by_half_its_ttl() {
    for rotate_after in (0..3400).step_by(50).map(Duration::from_millis) {
        let (server, file, locks) = connect("store://u:old@h").await;
        let held = locks.lock("k").ttl(Duration::from_secs(10)).acquire();
        let held = held.await.unwrap();
        sleep(rotate_after).await;
        server.set_password("new");
        sleep(Duration::from_secs(5)).await;
        std::fs::write(&file, "store://u:new@h").unwrap();
        sleep(Duration::from_secs(10)).await;
        assert!(held.release().await.is_ok(), "rotated after {rotate_after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn callback_may_be_slower_than_a_request() {
    let source = CredentialSource::from_fn(|_| async {
        sleep(Duration::from_secs(3)).await;
        Ok::<_, Error>(Credentials::default())
    });
    let login = Login::new("h:1", Credentials::default()).with_source(Some(source));
    let locks = LockClient::new(Connected(Server::default(), Arc::new(login), ()));
    let _guard = locks.lock("k").acquire().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn single_requests_wait_for_a_secret_within_their_timeout() {
    let (server, file, locks) = connect("store://u:old@h").await;
    let held = locks.lock("held").acquire().await.unwrap();
    server.set_password("new");
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("password is wrong"), "{error}");
    let (released, tried, ()) =
        tokio::join!(held.release(), locks.lock("k").try_acquire(), async {
            sleep(Duration::from_millis(900)).await;
            std::fs::write(&file, "store://u:new@h").unwrap();
        });
    released.unwrap();
    tried.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn wrong_password_is_denied_after_the_grace_period_until_corrected() {
    let (server, file, locks) = connect("store://u:old@h").await;
    server.set_password("new");
    let began = Instant::now();
    assert!(locks.lock("k").wait_forever().acquire().await.unwrap_err().is_denied());
    assert!(began.elapsed().abs_diff(Login::GRACE_PERIOD) < Duration::from_secs(2));
    sleep(Duration::from_hours(1)).await;
    assert!(locks.lock("k").acquire().await.unwrap_err().is_denied());
    std::fs::write(&file, "store://u:new@h").unwrap();
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn rotation_after_an_idle_period_gets_a_new_grace_period() {
    let (server, file, locks) = connect("store://u:old@h").await;
    server.set_password("second");
    assert!(locks.lock("k").try_acquire().await.unwrap_err().is_login_pending());
    std::fs::write(&file, "store://u:second@h").unwrap();
    sleep(Duration::from_hours(1)).await;
    server.set_password("third");
    assert!(locks.lock("k").try_acquire().await.unwrap_err().is_login_pending());
}

#[tokio::test(start_paused = true)]
async fn each_change_of_a_password_file_gets_a_grace_period() {
    for between in [40, 3600].map(Duration::from_secs) {
        let server = Server::default();
        let file = Arc::new(Mutex::new(String::new()));
        let stored = Arc::clone(&file);
        let look_up = move |_: Option<&str>| Some(stored.lock().unwrap().clone());
        let login = Login::new("h:1", Credentials::default()).with_password_file(Box::new(look_up));
        server.log_in(&login).await.unwrap();
        for password in ["second", "third", "fourth"] {
            server.set_password(password);
            assert!(server.log_in(&login).await.unwrap_err().is_login_pending(), "{password}");
            sleep(Duration::from_secs(20)).await;
            assert!(server.log_in(&login).await.unwrap_err().is_login_pending(), "{password}");
            *file.lock().unwrap() = password.into();
            sleep(between - Duration::from_secs(20)).await;
        }
    }
}

/// Covers G3.
#[tokio::test(start_paused = true)]
async fn password_outlasts_its_file_but_is_not_sent_for_another_user() {
    let server = Server::default();
    server.set_password("stored");
    let user = Arc::new(Mutex::new(Credentials::default()));
    let current = Arc::clone(&user);
    let source = CredentialSource::from_fn(move |_| {
        std::future::ready(Result::<_>::Ok(current.lock().unwrap().clone()))
    });
    let file = Mutex::new(Some("stored".to_owned()));
    let read_once = move |_: Option<&str>| file.lock().unwrap().take();
    let login = Login::new("h:1", Credentials::default())
        .with_source(Some(source))
        .with_password_file(Box::new(read_once));

    for _ in 0..3 {
        server.log_in(&login).await.unwrap();
    }
    user.lock().unwrap().user = Some("another".into());
    assert!(server.log_in(&login).await.unwrap_err().is_login_pending());
}

#[tokio::test(start_paused = true)]
async fn file_is_ignored_while_logins_work_or_if_it_names_another_server() {
    let (server, file, locks) = connect("store://u:old@h").await;
    std::fs::write(&file, "store://u:early@h").unwrap();
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
    server.set_password("new");
    std::fs::write(&file, "store://u:foreign@other").unwrap();
    assert!(locks.lock("k").acquire().await.unwrap_err().is_denied());
    assert!(server.rejected.lock().unwrap().iter().all(|password| password == "old"));
}

#[tokio::test(start_paused = true)]
async fn lazy_client_follows_a_rotation_before_its_first_request() {
    let (server, file, locks) = connect("store://u:old@h?connect=lazy&prefix=a:").await;
    server.set_password("new");
    assert!(locks.lock("k").acquire().await.unwrap_err().is_denied());
    std::fs::write(&file, "store://u:new@h").unwrap();
    locks.lock("k").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn callback_is_asked_for_each_connection_and_told_of_rejections() {
    let server = Server::default();
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&calls);
    let source = CredentialSource::from_fn(move |request| {
        seen.lock().unwrap().push((request.server().to_owned(), request.after_rejection()));
        let password = if request.after_rejection() { "fresh" } else { "cached" };
        async move { Ok::<_, Error>(Credentials::from_password(password)) }
    });
    let login = Login::new("h:1", Credentials::default()).with_source(Some(source));
    for password in ["cached", "fresh"] {
        server.set_password(password);
        server.log_in(&login).await.unwrap();
    }
    assert_eq!(*calls.lock().unwrap(), [false, false, true].map(|after| ("h:1".to_owned(), after)));
}

#[tokio::test(start_paused = true)]
async fn source_is_reread_now_and_then_while_a_failure_may_hide_a_rejection() {
    let refreshes = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&refreshes);
    let start = Instant::now();
    let source = CredentialSource::from_fn(move |request| {
        seen.lock().unwrap().extend(request.after_rejection().then(|| start.elapsed().as_secs()));
        std::future::ready(Ok::<_, Error>(Credentials::default()))
    });
    let login = Login::new("h:1", Credentials::default()).with_source(Some(source));
    for _ in 0..12 {
        let silent = |_| async { Err::<(), _>(Error::new(ErrorKind::Unavailable, "timed out")) };
        login.open(silent).await.unwrap_err();
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(*refreshes.lock().unwrap(), [1, 6, 11]);
}

/// Returns a login whose callback gets the number of its call, and the count of calls.
fn counted<F>(callback: impl Fn(u32) -> F + Send + Sync + 'static) -> (Arc<Login>, Arc<AtomicU32>)
where
    F: Future<Output = Result<Credentials, ()>> + Send + 'static,
{
    let calls = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&calls);
    let source = CredentialSource::from_fn(move |_| callback(count.fetch_add(1, SeqCst)));
    (Arc::new(Login::new("h:1", Credentials::default()).with_source(Some(source))), calls)
}

async fn numbered(call: u32) -> Result<Credentials, ()> {
    Ok(Credentials::from_password(call.to_string()))
}

/// The rejections arrive one after another, so most find the refresh already finished.
#[tokio::test(start_paused = true)]
async fn concurrent_connections_share_one_call_and_one_refresh() {
    let (login, calls) = counted(numbered);
    let open = |delay| {
        let login = Arc::clone(&login);
        let connect = move |secrets: Secrets| async move {
            sleep(Duration::from_millis(delay)).await;
            let denied = || Error::new(ErrorKind::Denied, "the password is wrong");
            (secrets.password() == Some("1")).then_some(()).ok_or_else(denied)
        };
        async move { login.open(connect).await }
    };
    (1..=8).map(open).collect::<JoinSet<_>>().join_all().await.into_iter().for_each(Result::unwrap);
    assert_eq!(calls.load(SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn outage_calls_the_source_less_than_once_a_second() {
    let (login, calls) = counted(numbered);
    for _ in 0..3_000 {
        let refused = |_| async { Err::<(), _>(Error::new(ErrorKind::Unavailable, "refused")) };
        login.open(refused).await.unwrap_err();
        sleep(Duration::from_millis(10)).await;
    }
    assert!((10..=30).contains(&calls.load(SeqCst)), "{calls:?}");
}

#[tokio::test(start_paused = true)]
async fn broken_callback_costs_neither_a_connection_nor_the_next_grace_period() {
    for hangs in [false, true] {
        let (login, _) = counted(move |call| async move {
            match call {
                1 if hangs => std::future::pending().await,
                1 => Err(()),
                _ => Ok(Credentials::from_password("old")),
            }
        });
        let server = Server::default();
        let began = Instant::now();
        server.set_password("old");
        server.log_in(&login).await.unwrap();
        server.log_in(&login).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(1_100));
        sleep(Duration::from_secs(32)).await;
        server.set_password("new");
        assert!(server.log_in(&login).await.unwrap_err().is_login_pending());
    }
}

#[tokio::test(start_paused = true)]
async fn slow_callback_is_awaited_after_the_old_password_is_rejected() {
    let (login, calls) = counted(async |call| {
        sleep(Duration::from_millis(1_200)).await;
        numbered(call).await
    });
    let server = Server::default();
    for call in 0..3 {
        server.set_password(&call.to_string());
        let began = Instant::now();
        server.log_in(&login).await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(1_300), "{:?}", began.elapsed());
        sleep(Duration::from_secs(900)).await;
    }
    assert_eq!(calls.load(SeqCst), 3);
}

/// The callback returns another token each time, as one that signs them does.
#[tokio::test(start_paused = true)]
async fn lasting_denial_replaces_a_connection_at_most_once_a_second() {
    let (login, calls) = counted(numbered);
    let open = async || login.open(|secrets| async { Ok(secrets) }).await.unwrap();
    let mut used = open().await;
    let mut replaced = 0;
    for _ in 0..1_000 {
        sleep(Duration::from_millis(10)).await;
        let error = login.after_denial(&used, Error::new(ErrorKind::Denied, "no")).await;
        assert_ne!(error.is_disconnected(), error.is_denied());
        if error.is_disconnected() {
            used = open().await;
            replaced += 1;
        }
    }
    assert_eq!((replaced, calls.load(SeqCst)), (10, 21));
}

#[tokio::test(start_paused = true)]
async fn failing_callback_is_unavailable_and_reveals_nothing() {
    for how in ["returned an error", "panicked", "took longer than 5s"] {
        let source = CredentialSource::from_fn(move |_| async move {
            match how {
                "returned an error" => Err("hunter2"),
                "panicked" => panic!("hunter2"),
                _ => std::future::pending().await,
            }
        });
        let login = Login::new("h:1", Credentials::default()).with_source(Some(source));
        let error = Server::default().log_in(&login).await.unwrap_err();
        assert!(error.is_unavailable() && error.to_string().ends_with(how), "{error}");
        assert!(!format!("{error:#} {error:?}").contains("hunter2"), "{error:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn certificates_are_reread_and_rebuilt_only_after_a_failure() {
    let file = NamedTempFile::new().unwrap();
    let mut files = TlsFiles::default();
    files.ca = Some(file.path().into());
    let login = Login::new("h:1", Credentials::default()).with_files(files);
    let builds = Mutex::new(0);
    for (on_disk, on_server, expected) in [("a", "a", 1), ("b", "a", 1), ("b", "b", 2)] {
        std::fs::write(&file, on_disk).unwrap();
        let opened = login.open(|secrets| {
            let trusted = secrets.certificates().connector(|certificates| {
                *builds.lock().unwrap() += 1;
                Ok(certificates.ca().unwrap().to_vec())
            });
            let is_trusted = trusted.unwrap() == on_server.as_bytes();
            async move { if is_trusted { Ok(()) } else { Err(Error::misconfigured("unknown CA")) } }
        });
        opened.await.unwrap();
        assert_eq!(*builds.lock().unwrap(), expected);
    }
}
