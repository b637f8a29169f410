//! When a URL that does not require TLS uses it, and what the server sees of the attempts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_core::backend::ProviderUrl;
use lock_core::{LockProvider as _, Result};
use lock_harness::mysql::Server;
use lock_harness::proxy::{Action, Direction};
use lock_harness::{Proxy, Tls};
use lock_mysql::{MysqlConfig, MysqlProvider, SCHEMA};

use self::Opening::{Aborted, Cut, Encrypted, Plain};
use crate::connecting::{server_with_optional_tls, server_without_tls};
use crate::rotation::{create_user, set_password};
use crate::support::{Connect as _, claim, grant, provider};

const TIMEOUT: Duration = Duration::from_secs(180);

/// How a connection went on after the server's greeting.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Opening {
    /// The client did not log in, which counts toward the server's `max_connect_errors`.
    Aborted,
    Plain,
    Encrypted,
    /// The relay closed it during the TLS handshake.
    Cut,
}

#[derive(Default)]
struct Seen {
    openings: Vec<Opening>,
    reported: usize,
    handshakes_to_cut: usize,
}

/// A proxy that records how each connection is opened.
struct Relay {
    proxy: Proxy,
    seen: Arc<Mutex<Seen>>,
}

impl Relay {
    async fn to(server: &Server) -> Self {
        provider(server.config()).await;

        let seen = Arc::<Mutex<Seen>>::default();
        let shared = Arc::clone(&seen);
        let proxy = Proxy::with_filter(Some(server.port), move |_| {
            let seen = Arc::clone(&shared);
            let mut index = None;
            move |direction, bytes: &[u8]| {
                let mut seen = seen.lock().unwrap();
                let index = *index.get_or_insert_with(|| {
                    seen.openings.push(Aborted);
                    seen.openings.len() - 1
                });

                // A packet starts with its length and its number. A request for TLS has 32 bytes.
                match (direction, seen.openings[index], bytes) {
                    (Direction::Request, Aborted, [32, 0, 0, 1, ..]) => {
                        seen.openings[index] = Encrypted;
                    }
                    (Direction::Request, Aborted, [_, _, _, 1, ..]) => seen.openings[index] = Plain,
                    (Direction::Response, Encrypted, _) if seen.handshakes_to_cut > 0 => {
                        seen.handshakes_to_cut -= 1;
                        seen.openings[index] = Cut;
                        return Action::Truncate(0);
                    }
                    _ => {}
                }
                Action::Forward
            }
        });
        Self { proxy, seen }
    }

    async fn connect(&self, login: &str, options: &str) -> Result<MysqlProvider> {
        let url = format!("mysql://{login}@127.0.0.1:{}/app?{options}", self.proxy.port);
        let config = MysqlConfig::from_url(&ProviderUrl::parse(&url)?)?;
        MysqlProvider::connect(config.connections(1).connect_timeout(TIMEOUT)).await
    }

    /// Closes the provider's connection, and waits until a request succeeds on another.
    async fn reconnect(&self, store: &MysqlProvider) {
        self.proxy.close();
        send_requests_until(store, |outcome| outcome.is_ok()).await;
    }

    fn cut_handshakes(&self, count: usize) {
        self.seen.lock().unwrap().handshakes_to_cut = count;
    }

    /// Returns the openings since the last call.
    ///
    /// A provider opens spare connections if the machine stalls. Consecutive logins of one kind
    /// therefore count once, and connections that follow the last login do not count yet.
    fn new_openings(&self) -> Vec<Opening> {
        let mut seen = self.seen.lock().unwrap();
        let end = seen.openings.iter().rposition(|opening| *opening != Aborted).unwrap() + 1;
        let start = std::mem::replace(&mut seen.reported, end);
        let mut openings = seen.openings[start..end].to_vec();
        openings.dedup_by(|one, other| one == other && matches!(one, Plain | Encrypted));
        openings
    }
}

async fn send_requests_until(store: &MysqlProvider, is_done: impl Fn(Result<()>) -> bool) {
    let sending = async {
        while !is_done(store.as_inspect().unwrap().inspect(claim("k").key()).await.map(drop)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, sending).await.unwrap();
}

async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn no_login_precedes_tls() {
    let server = server_with_optional_tls();
    let relay = Relay::to(&server).await;
    let store = relay.connect("app:s3cret", "").await.unwrap();
    grant(&store, "encrypted").await;
    relay.reconnect(&store).await;

    let error = relay.connect("app:stale", "").await.unwrap_err();
    assert!(error.is_denied() && !error.to_string().contains("`sslmode=disable`"), "{error}");
    assert_eq!(relay.new_openings(), [Encrypted]);
}

#[tokio::test]
async fn account_that_requires_tls_needs_no_option() {
    let server = server_with_optional_tls();
    create_user(&server, "strict");
    server.run("ALTER USER strict REQUIRE SSL");
    Relay::to(&server).await.connect("strict:first", "").await.unwrap();
}

#[tokio::test]
async fn server_without_tls_sees_one_aborted_handshake_from_each_provider() {
    let server = server_without_tls();
    let relay = Relay::to(&server).await;
    let store = relay.connect("app:s3cret", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Aborted, Plain]);

    skip(Duration::from_secs(60)).await;
    relay.reconnect(&store).await;
    assert_eq!(relay.new_openings(), [Plain]);

    let error = relay.connect("app:stale", "").await.unwrap_err();
    let advice = "the server has no TLS, so add `sslmode=disable`";
    assert!(error.is_denied() && error.to_string().contains(advice), "{error}");
    assert_eq!(relay.new_openings(), [Aborted, Plain]);

    server.run("CREATE USER single WITH MAX_USER_CONNECTIONS 1; GRANT ALL ON app.* TO single");
    let _only = relay.connect("single", "").await.unwrap();
    let error = relay.connect("single", "").await.unwrap_err().to_string();
    assert!(error.contains("too many connections") && error.contains(advice), "{error}");
    assert_eq!(relay.new_openings(), [Aborted, Plain, Aborted, Plain]);

    let error = relay.connect("app:stale", "sslmode=disable").await.unwrap_err();
    assert!(error.is_denied() && !error.to_string().contains(advice), "{error}");
    assert_eq!(relay.new_openings(), [Plain]);
}

/// MariaDB 10.11 sends neither MySQL's error nor that of Vitess, so a proxy does.
#[tokio::test]
async fn fallback_ends_when_the_server_demands_tls() {
    let server = server_with_optional_tls();
    for code in [3159_u16, 1105] {
        let relay = Relay::to(&server).await;
        relay.cut_handshakes(2);
        let store = relay.connect("app:s3cret", "").await.unwrap();
        assert_eq!(relay.new_openings(), [Cut, Cut, Plain]);

        let refusal = [b"\x0b\0\0\x02\xff", &code.to_le_bytes()[..], b"#HY000no"].concat();
        let proxy = Proxy::with_filter(Some(server.port), move |_| {
            let mut refusal = Some(refusal.clone());
            move |direction, bytes: &[u8]| match refusal
                .take_if(|_| direction == Direction::Request)
            {
                Some(refusal) if bytes[0] != 32 => Action::Reject(refusal),
                _ => Action::Forward,
            }
        });
        relay.proxy.redirect(proxy.port);
        relay.reconnect(&store).await;
        assert_eq!(relay.new_openings(), [Plain, Encrypted], "{code}");
    }
}

#[tokio::test]
async fn cut_handshake_is_no_reason_to_fall_back() {
    let server = server_with_optional_tls();
    let relay = Relay::to(&server).await;
    relay.cut_handshakes(1);
    let store = relay.connect("app:s3cret", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Cut, Encrypted]);

    relay.cut_handshakes(3);
    relay.reconnect(&store).await;
    assert_eq!(relay.new_openings(), [Cut, Cut, Cut, Encrypted]);
}

#[tokio::test]
async fn tls_is_tried_again_a_minute_after_a_fallback() {
    let server = server_with_optional_tls();
    let relay = Relay::to(&server).await;
    relay.cut_handshakes(2);
    let store = relay.connect("app:s3cret", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Cut, Cut, Plain]);

    skip(Duration::from_secs(60)).await;
    relay.reconnect(&store).await;
    assert_eq!(relay.new_openings(), [Plain, Encrypted]);
}

#[tokio::test]
async fn user_with_one_connection_returns_to_tls() {
    let server = server_with_optional_tls();
    create_user(&server, "lingering");
    server.run("ALTER USER lingering WITH MAX_USER_CONNECTIONS 1");
    let relay = Relay::to(&server).await;
    relay.cut_handshakes(2);
    let store = relay.connect("lingering:first", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Cut, Cut, Plain]);

    // Delays the end of each session in plain text.
    let proxy = Proxy::with_filter(Some(server.port), |connection| {
        move |direction, bytes: &[u8]| {
            if direction == Direction::Request && bytes.windows(8).any(|part| part == b"have_ssl") {
                connection.delay(Duration::from_millis(100));
            }
            Action::Forward
        }
    });
    relay.proxy.redirect(proxy.port);
    skip(Duration::from_secs(60)).await;
    relay.reconnect(&store).await;
    assert_eq!(relay.new_openings(), [Plain, Encrypted]);
}

#[tokio::test]
async fn client_follows_a_server_that_gains_and_loses_tls() {
    let plain = server_without_tls();
    let offering = server_with_optional_tls();
    provider(offering.config()).await;
    let requiring = Server::tls(Tls::ANY);
    requiring.run(&format!("USE app; {SCHEMA}"));

    let relay = Relay::to(&plain).await;
    let store = relay.connect("app:s3cret", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Aborted, Plain]);
    for (server, expected) in [
        (&requiring, [Plain, Encrypted]),
        (&plain, [Aborted, Plain]),
        (&offering, [Plain, Encrypted]),
    ] {
        relay.proxy.redirect(server.port);
        relay.reconnect(&store).await;
        assert_eq!(relay.new_openings(), expected);
    }
}

#[tokio::test]
async fn tls_is_tried_once_in_a_series_of_refusals() {
    let server = server_without_tls();
    create_user(&server, "rotating");
    let relay = Relay::to(&server).await;
    let store = relay.connect("rotating:first", "").await.unwrap();
    assert_eq!(relay.new_openings(), [Aborted, Plain]);

    for _ in 0..2 {
        set_password(&server, "rotating", "second");
        relay.proxy.close();
        let before = relay.proxy.accepted();
        send_requests_until(&store, |_| relay.proxy.accepted() >= before + 4).await;
        set_password(&server, "rotating", "first");
        relay.reconnect(&store).await;
        assert_eq!(relay.new_openings(), [Plain, Aborted, Plain]);
    }
}

#[tokio::test]
async fn each_attempt_gets_the_whole_timeout() {
    let server = server_with_optional_tls();
    let relay = Relay::to(&server).await;

    // Each of the three greetings takes two thirds of the timeout.
    let (greetings, mut greeted) = tokio::sync::mpsc::unbounded_channel();
    let (resume, resumed) = std::sync::mpsc::channel();
    let proxy = Proxy::with_filter(Some(server.port), move |_| {
        greetings.send(()).unwrap();
        let _ = resumed.recv();
        |_, _: &[u8]| Action::Forward
    });
    relay.proxy.redirect(proxy.port);
    relay.cut_handshakes(2);
    let delay_greetings = async {
        while greeted.recv().await.is_some() {
            skip(TIMEOUT * 2 / 3).await;
            resume.send(()).unwrap();
        }
    };

    tokio::select! {
        connected = relay.connect("app:s3cret", "") => connected.unwrap(),
        () = delay_greetings => unreachable!(),
    };
    assert_eq!(relay.new_openings(), [Cut, Cut, Plain]);
}
