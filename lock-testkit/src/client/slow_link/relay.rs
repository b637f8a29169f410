//! A TCP relay that delays and throttles the traffic between a provider and its servers.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// What the link does to the traffic. It loses nothing, and keeps each connection's order.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Shape {
    pub(super) request_delay: Duration,
    pub(super) response_delay: Duration,
    /// Half of the responses, chosen at random, take this long instead.
    pub(super) spike: Option<Duration>,
    /// The bandwidth in each direction, which all connections to one server share.
    pub(super) bytes_per_second: Option<u32>,
}

/// Listens on one loopback port for each server, until it is dropped.
pub(super) struct Relay {
    pub(super) addresses: Vec<SocketAddr>,
    state: Arc<Mutex<State>>,
    _tasks: JoinSet<()>,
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
    pub(super) fn start(servers: Vec<SocketAddr>, runtime: &Handle) -> Self {
        let (busy_until, rng) =
            (vec![[Instant::now(); 2]; servers.len()], fastrand::Rng::with_seed(1));
        let state = State { shape: Shape::default(), rng, accepted: 0, silenced: 0, busy_until };
        let (state, _context) = (Arc::new(Mutex::new(state)), runtime.enter());
        let (mut addresses, mut tasks) = (Vec::new(), JoinSet::new());
        for (index, server) in servers.into_iter().enumerate() {
            let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            listener.set_nonblocking(true).unwrap();
            addresses.push(listener.local_addr().unwrap());
            let listener = TcpListener::from_std(listener).unwrap();
            tasks.spawn(accept(listener, (index, server), Arc::clone(&state)));
        }
        Self { addresses, state, _tasks: tasks }
    }

    /// Shapes all further traffic, on open and new connections.
    pub(super) fn shape(&self, shape: Shape) {
        self.state().shape = shape;
    }

    /// Makes the open connections drop all traffic for good. New connections work.
    pub(super) fn silence(&self) {
        let state = &mut *self.state();
        state.silenced = state.accepted;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

async fn accept(listener: TcpListener, server: (usize, SocketAddr), state: Arc<Mutex<State>>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else { continue };
        let number = {
            let mut state = state.lock().unwrap();
            state.accepted += 1;
            state.accepted
        };
        let connection = Connection { state: Arc::clone(&state), server: server.0, number };
        connections.spawn(connection.relay(client, server.1));
    }
}

struct Connection {
    state: Arc<Mutex<State>>,
    server: usize,
    number: usize,
}

impl Connection {
    async fn relay(self, client: TcpStream, server: SocketAddr) -> io::Result<()> {
        let server = TcpStream::connect(server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let ((requests, to_client), (responses, to_server)) =
            (client.into_split(), server.into_split());
        tokio::try_join!(
            self.pump(requests, to_server, false),
            self.pump(responses, to_client, true)
        )
        .map(drop)
    }

    /// Keeps reading while earlier bytes are on their way, so that their delays do not add up.
    async fn pump(
        &self,
        mut from: OwnedReadHalf,
        mut to: OwnedWriteHalf,
        is_response: bool,
    ) -> io::Result<()> {
        let (sender, mut on_their_way) = unbounded_channel();
        let read = async move {
            let mut buffer = vec![0; 16 * 1024];
            while let length @ 1.. = from.read(&mut buffer).await? {
                if let Some(arrival) = self.arrival(length, is_response) {
                    let _ = sender.send((arrival, buffer[..length].to_vec()));
                }
            }
            io::Result::Ok(())
        };
        let write = async move {
            while let Some((arrival, bytes)) = on_their_way.recv().await {
                if arrival > Instant::now() {
                    sleep_until(arrival).await;
                }
                to.write_all(&bytes).await?;
            }
            Ok(())
        };
        tokio::try_join!(read, write).map(drop)
    }

    /// Returns when these bytes reach the other side, if they ever do.
    fn arrival(&self, bytes: usize, is_response: bool) -> Option<Instant> {
        let State { shape, rng, silenced, busy_until, .. } = &mut *self.state.lock().unwrap();
        if self.number <= *silenced {
            return None;
        }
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
