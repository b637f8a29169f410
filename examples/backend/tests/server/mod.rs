//! A Redis server for one test.

use std::env;
use std::io::{BufRead as _, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

/// Runs `redis-server`, or the program in `REDIS_SERVER`, until it is dropped.
pub struct Server {
    pub address: SocketAddr,
    process: Child,
}

impl Server {
    pub fn start() -> Self {
        let address = free_address();
        let process = Command::new(env::var_os("REDIS_SERVER").unwrap_or("redis-server".into()))
            .arg0("redis-server") // the program decides what to do by its name
            .args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .expect("the tests need `redis-server`");
        let mut server = Self { address, process };

        let mut log = BufReader::new(server.process.stdout.as_mut().unwrap()).lines();
        let is_ready = log.any(|line| line.unwrap().contains("Ready to accept connections"));
        assert!(is_ready, "the server did not start");
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns an address whose port no other test can get before the server has started.
fn free_address() -> SocketAddr {
    // The system assigns only higher ports by itself.
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    loop {
        let address = SocketAddr::from(([127, 0, 0, 1], NEXT.fetch_add(1, Ordering::Relaxed)));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
}
