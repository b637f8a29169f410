//! A server for the buggy factory. Its only command is `LOGIN`.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

pub(crate) const PASSWORD: &str = "s3cret-of-the-tests";

/// A server that accepts the user `locks` with [`PASSWORD`]. It stops when dropped.
pub(crate) struct Server {
    address: SocketAddr,
    task: JoinHandle<()>,
}

impl Server {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream));
            }
        });
        Self { address, task }
    }

    pub(crate) fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Formats a login command.
pub(crate) fn login(user: &str, password: &str) -> String {
    format!("LOGIN {user:?} {password:?}\n")
}

/// Serves a connection until the client closes it.
async fn serve(stream: TcpStream) {
    let mut stream = BufReader::new(stream);
    let mut line = String::new();
    while stream.read_line(&mut line).await.is_ok_and(|read| read > 0) {
        let response = if line == login("locks", PASSWORD) { "WELCOME\n" } else { "DENIED\n" };
        if stream.write_all(response.as_bytes()).await.is_err() {
            return;
        }
        line.clear();
    }
}
