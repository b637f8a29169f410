//! A TCP relay that cuts, holds back, delays and throttles the traffic to a store.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::base::renewals::local_runtime;

/// What the link does to the traffic. It loses nothing, and keeps each connection's order.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Shape {
    pub(crate) request_delay: Duration,
    pub(crate) response_delay: Duration,
    /// Half of the responses, chosen at random, take this long instead.
    pub(crate) spike: Option<Duration>,
    /// The bandwidth in each direction, which all connections to one server share.
    pub(crate) bytes_per_second: Option<u32>,
}

/// A TCP relay between a provider and its servers, which provides the suites' network faults.
///
/// It listens on one loopback port for each server, until it is dropped. Connect the provider to
/// those [`addresses`](Self::addresses), and give each case its own relay. The faults then affect
/// no other case, so all cases can share one server. Bytes pass unchanged, so the relay works with
/// any protocol, unless the driver discovers the servers' real addresses and connects to those.
///
/// [`Subject::relayed_by`](crate::Subject::relayed_by) sets the hooks of the lock suite. The
/// example sets those of the client suite.
///
/// # Examples
///
/// ```
/// use lock_testkit::{ClientSubject, Relay, client_conformance};
/// # use std::net::SocketAddr;
/// # fn server_address() -> SocketAddr { unimplemented!() }
/// # async fn connect(_: SocketAddr) -> lock_core::Result<lock_memory::MemoryProvider> {
/// #     unimplemented!()
/// # }
///
/// fn subject() -> ClientSubject<Relay> {
///     ClientSubject::new(
///         async || Relay::start([server_address()]),
///         async |relay| connect(relay.addresses()[0]).await,
///     )
///     .cut_with(async |relay| relay.cut().await)
///     .close_with(async |relay| relay.cut().await)
///     .mute_with(async |relay, on| relay.mute(on))
///     .blackhole_with(async |relay| relay.blackhole())
/// }
///
/// client_conformance!(clients, subject());
/// # fn main() {}
/// ```
pub struct Relay {
    addresses: Vec<SocketAddr>,
    state: Arc<Mutex<State>>,
    connections: Arc<Mutex<Connections>>,
    muted: watch::Sender<bool>,
    /// Dropping this ends the relay's thread, and with it every listener and connection.
    _running: oneshot::Sender<()>,
}

#[derive(Default)]
struct Connections {
    open: JoinSet<io::Result<()>>,
    is_refusing: bool,
}

struct State {
    shape: Shape,
    rng: fastrand::Rng,
    accepted: usize,
    /// The connections up to this number drop all traffic.
    silenced: usize,
    /// For each server and direction, when its backlog will have been transmitted.
    busy_until: Vec<[Instant; 2]>,
}

impl Relay {
    /// Starts relaying to the given servers.
    ///
    /// The relay has a thread of its own, so it keeps working while a case blocks its runtime.
    ///
    /// # Panics
    ///
    /// Panics if it cannot start that thread, or listen on a loopback port.
    pub fn start(servers: impl IntoIterator<Item = SocketAddr>) -> Self {
        let servers: Vec<_> = servers.into_iter().collect();
        let busy_until = vec![[Instant::now(); 2]; servers.len()];
        let rng = fastrand::Rng::with_seed(1);
        let state = State { shape: Shape::default(), rng, accepted: 0, silenced: 0, busy_until };
        let state = Arc::new(Mutex::new(state));

        let runtime = local_runtime();
        let handle = runtime.handle().clone();
        let (running, dropped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(dropped));

        let _context = handle.enter();
        let connections = Arc::default();
        let muted = watch::Sender::new(false);
        let mut addresses = Vec::new();
        for server in servers.into_iter().enumerate() {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            listener.set_nonblocking(true).unwrap();
            addresses.push(listener.local_addr().unwrap());
            let listener = TcpListener::from_std(listener).unwrap();
            let state = Arc::clone(&state);
            let connections = Arc::clone(&connections);
            handle.spawn(accept(listener, server, state, connections, muted.subscribe()));
        }
        Self { addresses, state, connections, muted, _running: running }
    }

    /// Returns the addresses to connect to, in the order of the servers.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Closes the open connections, as an idle timeout does, and waits until they are closed. New
    /// connections work.
    pub async fn cut(&self) {
        let mut open = std::mem::take(&mut self.connections.lock().unwrap().open);
        open.shutdown().await;
    }

    /// Holds back all traffic, on new connections too (`true`), or delivers it again (`false`).
    ///
    /// Nothing is lost, as with a server that is frozen for a while.
    pub fn mute(&self, on: bool) {
        self.muted.send_replace(on);
    }

    /// Closes the open connections and every new one (`true`), or accepts connections again
    /// (`false`).
    pub async fn refuse(&self, on: bool) {
        self.connections.lock().unwrap().is_refusing = on;
        if on {
            self.cut().await;
        }
    }

    /// Makes the open connections drop all traffic for good, without closing them. New connections
    /// work.
    pub fn blackhole(&self) {
        let state = &mut *self.state();
        state.silenced = state.accepted;
    }

    /// Shapes all further traffic, on open and new connections.
    pub(crate) fn shape(&self, shape: Shape) {
        self.state().shape = shape;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

impl fmt::Debug for Relay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Relay").field("addresses", &self.addresses).finish_non_exhaustive()
    }
}

async fn accept(
    listener: TcpListener,
    (server, address): (usize, SocketAddr),
    state: Arc<Mutex<State>>,
    connections: Arc<Mutex<Connections>>,
    muted: watch::Receiver<bool>,
) {
    loop {
        let Ok((client, _)) = listener.accept().await else { continue };
        let mut connections = connections.lock().unwrap();
        if connections.is_refusing {
            continue;
        }
        let number = {
            let mut state = state.lock().unwrap();
            state.accepted += 1;
            state.accepted
        };
        let state = Arc::clone(&state);
        let muted = muted.clone();
        connections.open.spawn(Connection { state, muted, server, number }.relay(client, address));
    }
}

/// Which way bytes travel through a connection.
#[derive(Clone, Copy, PartialEq)]
enum Direction {
    ToServer,
    ToClient,
}

struct Connection {
    state: Arc<Mutex<State>>,
    muted: watch::Receiver<bool>,
    server: usize,
    number: usize,
}

impl Connection {
    async fn relay(self, client: TcpStream, server: SocketAddr) -> io::Result<()> {
        let server = TcpStream::connect(server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (requests, to_client) = client.into_split();
        let (responses, to_server) = server.into_split();
        tokio::try_join!(
            self.pump(requests, to_server, Direction::ToServer),
            self.pump(responses, to_client, Direction::ToClient)
        )
        .map(drop)
    }

    /// Keeps reading while earlier bytes are on their way, so that their delays do not add up.
    async fn pump(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        direction: Direction,
    ) -> io::Result<()> {
        let (sender, mut on_their_way) = unbounded_channel();
        let read = async move {
            let mut buffer = vec![0; 16 * 1024];
            while let length @ 1.. = from.read(&mut buffer).await? {
                if let Some(arrival) = self.arrival(length, direction) {
                    let _ = sender.send((arrival, buffer[..length].to_vec()));
                }
            }
            io::Result::Ok(())
        };

        let mut muted = self.muted.clone();
        let write = async move {
            while let Some((arrival, bytes)) = on_their_way.recv().await {
                if arrival > Instant::now() {
                    sleep_until(arrival).await;
                }
                muted.wait_for(|is_muted| !is_muted).await.map_err(io::Error::other)?;
                to.write_all(&bytes).await?;
            }
            Ok(())
        };

        tokio::try_join!(read, write).map(drop)
    }

    /// Returns when these bytes reach the other side, if they ever do.
    fn arrival(&self, bytes: usize, direction: Direction) -> Option<Instant> {
        let State { shape, rng, silenced, busy_until, .. } = &mut *self.state.lock().unwrap();
        if self.number <= *silenced {
            return None;
        }

        let is_response = direction == Direction::ToClient;
        let mut sent = Instant::now();
        if let Some(rate) = shape.bytes_per_second {
            let busy_until = &mut busy_until[self.server][usize::from(is_response)];
            sent = sent.max(*busy_until) + Duration::from_secs(bytes as u64) / rate;
            *busy_until = sent;
        }

        let response_delay = shape.spike.filter(|_| rng.bool()).unwrap_or(shape.response_delay);
        Some(sent + if is_response { response_delay } else { shape.request_delay })
    }
}
