//! A misbehaving server on a free loopback port.

use std::fmt;
use std::mem::DropGuard;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// What the server does with each connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Behaviour {
    /// Reads, but never responds.
    Silent,
    /// Closes the connection immediately.
    Closes,
    /// Sends these bytes and then stays silent.
    Sends(&'static [u8]),
    /// Sends these bytes repeatedly, forever.
    Repeats(&'static [u8]),
}

/// The delay between repeated writes, which keeps a client that buffers everything from running out
/// of memory before it times out.
const PAUSE: Duration = Duration::from_millis(5);

/// A misbehaving server, which stops when dropped.
#[derive(Debug)]
pub(super) struct FakeServer {
    address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    open: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl FakeServer {
    pub(super) async fn start(behaviour: Behaviour) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("failed to bind a loopback port");
        let address = listener.local_addr().expect("failed to get the listener's address");

        let accepted = Arc::new(AtomicUsize::new(0));
        let open = Arc::new(AtomicUsize::new(0));
        let accepting = Arc::clone(&accepted);
        let opening = Arc::clone(&open);

        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    // The error affects a single connection, or is a temporary shortage of
                    // resources.
                    tokio::time::sleep(PAUSE).await;
                    continue;
                };
                accepting.fetch_add(1, Ordering::SeqCst);
                opening.fetch_add(1, Ordering::SeqCst);
                let open = DropGuard::new(Arc::clone(&opening), |open| {
                    open.fetch_sub(1, Ordering::SeqCst);
                });
                tokio::spawn(serve(stream, behaviour, open));
            }
        });
        Self { address, accepted, open, _task: task }
    }

    /// Returns the address as `host:port`.
    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }

    /// Returns how many connections the server has accepted.
    pub(super) fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    /// Returns how many connections the client has not closed yet.
    pub(super) fn open(&self) -> usize {
        self.open.load(Ordering::SeqCst)
    }
}

/// Serves a connection until the client closes it, and then drops the guard that counts it.
async fn serve(stream: TcpStream, behaviour: Behaviour, _open: impl Sized) {
    let (mut reading, mut writing) = stream.into_split();
    let bytes = match behaviour {
        Behaviour::Closes => return,
        Behaviour::Silent => &[][..],
        Behaviour::Sends(bytes) | Behaviour::Repeats(bytes) => bytes,
    };

    let client_closes = async {
        let mut buffer = [0; 1024];
        while reading.read(&mut buffer).await.is_ok_and(|read| read > 0) {}
    };
    let responses = async {
        while writing.write_all(bytes).await.is_ok() && matches!(behaviour, Behaviour::Repeats(_)) {
            tokio::time::sleep(PAUSE).await;
        }
        std::future::pending::<()>().await;
    };

    tokio::select! {
        () = client_closes => {}
        () = responses => {}
    }
}

/// A port that is bound but not listening, so that connections to it fail. No other process can use
/// the port while this value exists.
#[derive(Debug)]
pub(super) struct ClosedPort {
    _socket: TcpSocket,
    address: SocketAddr,
}

impl ClosedPort {
    pub(super) fn reserve() -> Self {
        let socket = TcpSocket::new_v4().expect("failed to create a socket");
        socket.bind((Ipv4Addr::LOCALHOST, 0).into()).expect("failed to bind a loopback port");
        let address = socket.local_addr().expect("failed to get the socket's address");
        Self { _socket: socket, address }
    }

    /// Returns the address as `host:port`.
    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }
}

impl fmt::Display for Behaviour {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Silent => f.write_str("which never responds"),
            Self::Closes => f.write_str("which closes every connection"),
            Self::Sends(bytes) => write!(f, "which sends \"{}\" once", bytes.escape_ascii()),
            Self::Repeats(bytes) => write!(f, "which sends \"{}\" forever", bytes.escape_ascii()),
        }
    }
}
