//! A backend needs a connection for each runtime, and the suite must tell a backend that lacks one
//! from a test server that stops with the blocked runtime.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, SystemTime};

use lock_core::Result;
use lock_core::backend::{ProviderInfo, async_trait};
use lock_register::{Found, Register, RegisterProvider, Time, Write};
use lock_testkit::{CaseReport, Pace, Relay, SkipKind, Subject, check_in_detail};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};

use super::stores::case;

/// Shortens the wait for a lock to be lost.
const SHORT_UNIT: Duration = Duration::from_millis(100);

/// How a store reaches its server.
#[derive(Clone, Copy, Debug)]
enum Link {
    /// Through one connection, whose task runs on the runtime that first used it.
    SharedDriver,
    /// The same, from a task for each request.
    SharedDriverInTasks,
    /// Through one socket, for which requests take turns.
    SharedSocket,
    /// Through a new connection for each request, which is correct.
    Fresh,
    /// The same, with blocking sockets on the blocking pool.
    FreshAndBlocking,
}

/// Keeps its records in memory, but makes a round trip to an echo server for each request.
#[derive(Debug)]
struct Store {
    link: Link,
    server: SocketAddr,
    driver: OnceLock<mpsc::UnboundedSender<oneshot::Sender<()>>>,
    socket: tokio::sync::Mutex<Option<TcpStream>>,
    records: Mutex<HashMap<String, (u64, Vec<u8>)>>,
}

impl Store {
    /// Uses the connection once, as a backend does that checks its server.
    async fn connect(link: Link, server: SocketAddr) -> Self {
        let store = Self {
            link,
            server,
            driver: OnceLock::new(),
            socket: tokio::sync::Mutex::default(),
            records: Mutex::default(),
        };
        store.round_trip().await;
        store
    }

    async fn round_trip(&self) {
        let server = self.server;
        match self.link {
            Link::SharedDriver => self.send_to_driver().await.unwrap(),
            Link::SharedDriverInTasks => {
                tokio::spawn(self.send_to_driver()).await.unwrap().unwrap();
            }
            Link::SharedSocket => {
                let mut socket = self.socket.lock().await;
                if socket.is_none() {
                    *socket = Some(TcpStream::connect(server).await.unwrap());
                }
                echo(socket.as_mut().unwrap()).await;
            }
            Link::Fresh => echo(&mut TcpStream::connect(server).await.unwrap()).await,
            Link::FreshAndBlocking => {
                let echo = move || {
                    let mut socket = std::net::TcpStream::connect(server)?;
                    std::io::Write::write_all(&mut socket, &[7])?;
                    std::io::Read::read_exact(&mut socket, &mut [0])
                };
                tokio::task::spawn_blocking(echo).await.unwrap().unwrap();
            }
        }
    }

    fn send_to_driver(&self) -> oneshot::Receiver<()> {
        let driver = self.driver.get_or_init(|| {
            let server = self.server;
            let (driver, mut requests) = mpsc::unbounded_channel::<oneshot::Sender<()>>();
            tokio::spawn(async move {
                let mut socket = TcpStream::connect(server).await.unwrap();
                while let Some(request) = requests.recv().await {
                    echo(&mut socket).await;
                    let _ = request.send(());
                }
            });
            driver
        });

        let (request, response) = oneshot::channel();
        driver.send(request).unwrap();
        response
    }
}

/// Skips the responses to any requests that were dropped.
async fn echo(socket: &mut TcpStream) {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let request = NEXT.fetch_add(1, Ordering::Relaxed);
    socket.write_u64(request).await.unwrap();

    let mut responses = BufReader::new(socket);
    while responses.read_u64().await.unwrap() != request {}
}

#[async_trait]
impl Register for Store {
    type Version = u64;

    async fn read(&self, name: &str) -> Result<Found<u64>> {
        self.round_trip().await;
        let record = self.records.lock().unwrap().get(name).cloned();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
        Ok(Found { record, time: Time::of_day(now) })
    }

    async fn swap(&self, name: &str, expected: Option<&u64>, new: Write<'_>) -> Result<bool> {
        self.round_trip().await;
        let mut records = self.records.lock().unwrap();
        let is_unchanged = records.get(name).map(|(version, _)| version) == expected;
        if is_unchanged {
            records.insert(name.to_owned(), (new.nonce, new.record.to_vec()));
        }
        Ok(is_unchanged)
    }
}

/// Starts an echo server on the current runtime.
async fn serve() -> SocketAddr {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = socket.split();
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    });
    address
}

async fn subject(link: Link, server: SocketAddr) -> Subject {
    let store = Store::connect(link, server).await;
    // This list predates the case, and must keep passing.
    Subject::new(RegisterProvider::new(store, ProviderInfo::new("echo"))).pin_skips("")
}

/// Runs the case. The setup gets the address of a server that has its own runtime.
fn run<S>(setup: impl Fn(SocketAddr) -> S + Send + 'static) -> CaseReport
where
    S: Future<Output = Subject> + 'static,
{
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(serve());
    let case = case("g3_a_lock_survives_a_blocked_runtime");
    check_in_detail("runtimes", Pace::Real, case, move || setup(server))
}

fn assert_caught(link: Link) {
    let report = run(move |server| async move { subject(link, server).await.unit(SHORT_UNIT) });
    let message = report.result.unwrap_err().downcast::<String>().unwrap();
    assert!(message.contains("keep one for each runtime"), "{message}");
    assert!(message.contains("`Subject::tied_to_one_runtime`"), "{message}");
    assert!(report.reruns.is_empty(), "{:?}", report.reruns);
}

#[test]
fn store_with_a_shared_driver_fails() {
    assert_caught(Link::SharedDriver);
}

#[test]
fn store_that_reaches_a_shared_driver_from_tasks_fails() {
    assert_caught(Link::SharedDriverInTasks);
}

#[test]
fn store_with_a_shared_socket_fails() {
    assert_caught(Link::SharedSocket);
}

#[test]
fn store_that_declares_its_limit_is_skipped() {
    let report =
        run(
            |server| async move { subject(Link::SharedDriver, server).await.tied_to_one_runtime() },
        );
    let skip = report.result.unwrap().unwrap();
    assert_eq!(skip.kind, SkipKind::OptIn);
    assert!(skip.reason.contains("`tied_to_one_runtime`"), "{skip:?}");
}

#[test]
fn correct_store_passes_behind_a_relay() {
    let report = run(|server| async move {
        let relay = Relay::start([server]);
        subject(Link::Fresh, relay.addresses()[0]).await.relayed_by(relay)
    });
    assert_eq!(report.result.unwrap(), None);
}

fn assert_is_not_blamed_for_its_server(link: Link) {
    let report = run(move |_| async move { subject(link, serve().await).await.unit(SHORT_UNIT) });
    let skip = report.result.unwrap().unwrap();
    assert_eq!(skip.kind, SkipKind::Inconclusive);
    assert!(skip.reason.contains("a thread of its own"), "{skip:?}");
}

#[test]
fn server_on_the_blocked_runtime_is_inconclusive() {
    assert_is_not_blamed_for_its_server(Link::Fresh);
}

#[test]
fn server_on_the_blocked_runtime_is_inconclusive_with_a_blocking_driver() {
    assert_is_not_blamed_for_its_server(Link::FreshAndBlocking);
}
