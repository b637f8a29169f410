//! A Redis server for the programs that are built outside the checkout.

use std::{
    io,
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::run::Result;

/// How long Redis may take to start.
const STARTUP: Duration = Duration::from_secs(30);

/// A Redis server, which is stopped on drop.
pub(super) struct Redis {
    process: Child,
    address: SocketAddr,
}

impl Redis {
    pub(super) fn start(directory: &Path, mut server: Command) -> Result<Self> {
        let failed = |error: io::Error| format!("failed to start Redis: {error}");
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr());
        let address = free.map_err(failed)?;
        server.args(["--bind", "127.0.0.1", "--port", &address.port().to_string()]);
        server.current_dir(directory).stdout(Stdio::null());
        let redis = Self { process: server.spawn().map_err(failed)?, address };

        let start = Instant::now();
        while let Err(error) = TcpStream::connect(address) {
            if start.elapsed() > STARTUP {
                return Err(failed(error));
            }
            thread::sleep(Duration::from_millis(20));
        }
        Ok(redis)
    }

    pub(super) fn url(&self) -> String {
        format!("redis://{}", self.address)
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
