//! TCP ports that stay reserved while a server starts, stops and restarts.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use tokio::net::TcpSocket;

/// Below the default ephemeral ranges of Linux and macOS, so the kernel never assigns one of these
/// to an outgoing connection or to a bind of port 0.
const RANGE: Range<u32> = 12_000..32_000;

/// A reserved loopback port on which nothing listens yet.
///
/// The reservation is a UDP socket on the same port number. It excludes every other thread and
/// process that uses this harness, leaves the TCP port free, and cannot outlive its process.
#[derive(Debug)]
pub struct Port(UdpSocket);

impl Port {
    /// Reserves a port until the result is dropped.
    pub fn reserve() -> Self {
        // Moving on through the range keeps a finished test's clients away from new servers.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let size = RANGE.end - RANGE.start;
        let first = std::process::id().wrapping_mul(7_919) % size;
        let mut candidates = RANGE.map(|_| (first + NEXT.fetch_add(1, Ordering::Relaxed)) % size);
        let free = candidates.find_map(|offset| Self::try_reserve(RANGE.start + offset));
        free.expect("a free loopback port")
    }

    fn try_reserve(number: u32) -> Option<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, u16::try_from(number).ok()?));
        let reservation = UdpSocket::bind(address).ok()?;
        // Skips ports of unrelated programs. The probe must not listen: a child that another thread
        // is spawning holds a copy of it until `exec`, which would make the server's bind fail.
        let probe = TcpSocket::new_v4().expect("a socket");
        probe.set_reuseaddr(true).unwrap();
        probe.bind(address).ok().map(|()| Self(reservation))
    }

    /// Returns the port number.
    pub fn number(&self) -> u16 {
        self.0.local_addr().unwrap().port()
    }
}

/// Returns the address of a port on this host.
pub fn loopback(port: u16) -> std::net::SocketAddr {
    (std::net::Ipv4Addr::LOCALHOST, port).into()
}
