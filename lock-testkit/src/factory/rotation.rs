//! Changing a password while clients hold and acquire locks.

use std::any::Any;
use std::fmt;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::connection::Credentials;
use lock_core::registry::{LocksConfig, ProviderConfig};
use lock_core::{Lease, LockClient, LockGuard};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::subject::FactorySubject;
use super::table;
use super::text::Parts;
use crate::base::soak::allow_for_load;

pub(super) type Pending<T> = Pin<Box<dyn Future<Output = T>>>;

/// Long enough to survive the longest round, wherever in the renewal cycle it begins.
const TTL: Duration = Duration::from_secs(15);

/// Allows for reconnecting on a busy machine, but still expires while the latest secret is awaited.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How many acquisitions each client starts concurrently in each round.
const ACQUISITIONS: usize = 50;

/// Whether connections are closed, and how many seconds after the server the clients get the
/// password.
const ROUNDS: [(bool, u64); 4] = [(false, 0), (false, 1), (true, 0), (true, 5)];

/// A user whose password the rotation case may change. See [`FactorySubject::rotation`].
pub struct Rotation {
    url: String,
    set_password: Box<dyn Fn(String) -> Pending<()>>,
    close_connections: Box<dyn Fn() -> Pending<()>>,
    _guard: Box<dyn Any>,
}

impl Rotation {
    /// Creates the hooks for the user in `url`, which has the form `scheme://user:password@…`.
    ///
    /// `set_password` replaces the user's password on every server, so that the old one stops
    /// working. `close_connections` closes all of the user's connections. Both may block.
    pub fn new<S, C>(
        url: impl Into<String>,
        set_password: impl Fn(String) -> S + 'static,
        close_connections: impl Fn() -> C + 'static,
    ) -> Self
    where
        S: Future<Output = ()> + 'static,
        C: Future<Output = ()> + 'static,
    {
        Self {
            url: url.into(),
            set_password: Box::new(move |password| Box::pin(set_password(password))),
            close_connections: Box::new(move || Box::pin(close_connections())),
            _guard: Box::new(()),
        }
    }

    /// Keeps a value, such as a server, alive until the case finishes.
    #[must_use]
    pub fn guarded_by(mut self, guard: impl Any) -> Self {
        self._guard = Box::new(guard);
        self
    }
}

impl fmt::Debug for Rotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rotation").finish_non_exhaustive()
    }
}

/// The two places where clients find the password: a URL file and a callback.
struct Secret {
    url: Parts,
    file: PathBuf,
    current: Arc<Mutex<Credentials>>,
}

impl Secret {
    /// Publishes a password. The file also gets another prefix, which clients must ignore.
    fn publish(&self, password: &str) {
        let mut url = self.url.clone().option("prefix", &["elsewhere:"]);
        url.user = format!("{}:{password}@", url.credentials().0);
        std::fs::write(&self.file, url.url()).expect("failed to write the URL file");
        *self.current.lock().unwrap() = Credentials::from_password(password);
    }
}

impl Drop for Secret {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.file);
    }
}

/// A client with the locks that it holds throughout.
struct Holder {
    name: &'static str,
    client: LockClient,
    guard: LockGuard,
    leadership: Lease,
    _leader: JoinSet<()>,
}

impl Holder {
    async fn start(subject: &FactorySubject, name: &'static str, client: LockClient) -> Self {
        let key = format!("{}/{name}", subject.key());
        let guard = subject.expect_ok("acquiring a lock", client.lock(&key).ttl(TTL).acquire());
        let guard = guard.await;
        let mut leader = JoinSet::new();
        let (elected, mut terms) = mpsc::unbounded_channel();
        leader.spawn(lead(client.clone(), format!("{key}/leader"), elected));
        let term = subject.expect_ok("electing a leader", async { Ok(terms.recv().await) }).await;
        let leadership = term.expect("the only candidate should become the leader");
        Self { name, client, guard, leadership, _leader: leader }
    }
}

/// Leads until aborted. Without the recipes, a lock around the work stands in for the election.
async fn lead(client: LockClient, key: String, elected: mpsc::UnboundedSender<Lease>) {
    let work = |lease: Lease| {
        let _ = elected.send(lease);
        std::future::pending::<()>()
    };
    #[cfg(feature = "recipes")]
    if let Ok(candidate) = lock_recipes::Election::new(&client, &key).ttl(TTL).candidate("leader") {
        let _ = candidate.run(|term| work(Lease::clone(&term))).await;
        return;
    }
    let _ = client.lock(key).ttl(TTL).run(work).await;
}

pub(super) async fn check(subject: &FactorySubject, rotation: Rotation) {
    let url = Parts::of(&rotation.url);
    let current = Arc::new(Mutex::new(url.decoded_credentials()));
    let file = std::env::temp_dir().join(subject.key().replace('/', "-"));
    let secret = Secret { url, file, current: Arc::clone(&current) };
    std::fs::write(&secret.file, &rotation.url).expect("failed to write the URL file");

    let vars = [("LOCK_FILE_URL_FILE", secret.file.display().to_string())];
    let connect = async |config: &ProviderConfig| {
        let provider = subject.registry().provider_for(config).await?;
        allow_for_load(LockClient::builder(provider), REQUEST_TIMEOUT).build()
    };
    let by_file = async {
        let config = LocksConfig::from_vars(vars)?;
        connect(config.get("file").expect("the variable defines this provider")).await
    };
    let by_file = subject.expect_ok("connecting with a URL file", by_file).await;

    let source = table::source(move || Ok(current.lock().unwrap().clone()));
    let by_callback = ProviderConfig::new(secret.url.url()).with_credentials(source);
    let by_callback = subject.expect_ok("connecting with a callback", connect(&by_callback)).await;

    let holders = [
        Holder::start(subject, "file", by_file).await,
        Holder::start(subject, "callback", by_callback).await,
    ];

    for (round, (closes, seconds_late)) in ROUNDS.into_iter().enumerate() {
        let password = format!("Rotated-{round}-{:08x}", fastrand::u32(..));
        (rotation.set_password)(password.clone()).await;
        if seconds_late == 0 {
            secret.publish(&password);
        }
        if closes {
            (rotation.close_connections)().await;
        }

        let mut acquisitions = JoinSet::new();
        for (Holder { name, client, .. }, n) in
            holders.iter().flat_map(|holder| (0..ACQUISITIONS).map(move |n| (holder, n)))
        {
            let name = *name;
            let lock = client.lock(format!("{}/{name}/{n}", subject.key()));
            acquisitions.spawn(async move {
                let cycle = async { lock.acquire().await?.release().await };
                cycle.await.err().map(|error| format!("{name}: {error:#}"))
            });
        }

        if seconds_late > 0 {
            tokio::time::sleep(Duration::from_secs(seconds_late)).await;
            secret.publish(&password);
        }

        let when =
            format!("a rotation (connections closed: {closes}, secret {seconds_late} s late)");
        let failures: Vec<_> = acquisitions.join_all().await.into_iter().flatten().collect();
        assert!(
            failures.is_empty(),
            "every acquisition and release should survive {when}, but {} failed, such as {}",
            failures.len(),
            subject.redacted(&failures[0])
        );
        for Holder { name, guard, leadership, .. } in &holders {
            subject.expect_ok(&format!("renewing ({name}) after {when}"), guard.renew()).await;
            assert!(leadership.is_held(), "the leader ({name}) should survive {when}");
        }
    }

    let [by_file, by_callback] = holders;
    let taken = by_file.client.lock(by_callback.guard.key().clone()).try_acquire().await.map(drop);
    assert!(
        taken.as_ref().is_err_and(lock_core::Error::is_contended),
        "a new prefix in the URL file should not move the client (guarantee E1), but acquiring a \
         held lock returned {taken:?}"
    );
    for Holder { guard, .. } in [by_file, by_callback] {
        subject.expect_ok("releasing a lock after the rotations", guard.release()).await;
    }
}
