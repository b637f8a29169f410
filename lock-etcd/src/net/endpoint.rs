//! The address of a member, and opening a socket to it.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::uri::Authority;
use lock_core::{Error, Result};
use tokio::net::{TcpStream, lookup_host};

/// The client address of a member.
pub(crate) struct Endpoint {
    pub(crate) authority: Authority,
    port: u16,
    /// Counts the connections, so that each can start with another of the host's addresses.
    connections: AtomicUsize,
}

impl Endpoint {
    pub(crate) fn parse_all(endpoints: &[String]) -> Result<Vec<Self>> {
        const FORM: &str = "write each member as `host:port`, such as `etcd-1:2379`";
        if endpoints.is_empty() {
            return Err(Error::misconfigured(format!("there is no etcd endpoint; {FORM}")));
        }
        // The text is not echoed, because it may be a URL with a password.
        let invalid =
            |number| Error::misconfigured(format!("endpoint {number} is invalid; {FORM}"));
        let numbered = endpoints.iter().zip(1..);
        numbered.map(|(text, number)| Self::parse(text).ok_or_else(|| invalid(number))).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let authority: Authority = text.parse().ok()?;
        let port = authority.port_u16().filter(|port| *port != 0)?;
        let is_valid = !text.contains('@') && !authority.host().is_empty();
        is_valid.then_some(Self { authority, port, connections: AtomicUsize::new(0) })
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let addresses = self.in_turn(lookup_host((self.host(), self.port)).await?.collect());
        let stream = TcpStream::connect(&*addresses).await?;
        stream.set_nodelay(true).map(|()| stream)
    }

    /// Orders addresses for the next connection. A member that hangs still accepts connections, so
    /// it must not always come first.
    fn in_turn(&self, mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
        // The resolver may rotate them too, which could cancel this out.
        addresses.sort_unstable();
        let turn = self.connections.fetch_add(1, Ordering::Relaxed);
        let first = turn.checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        addresses
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub(super) fn host(&self) -> &str {
        self.authority.host().trim_matches(['[', ']'])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_start_with_each_address_in_turn() {
        let endpoint = Endpoint::parse("etcd:2379").unwrap();
        let [a, b] = [1, 2].map(|last| SocketAddr::from(([127, 0, 0, last], 2379)));
        let orders = [[a, b], [b, a], [a, b]].map(|resolved| endpoint.in_turn(resolved.into()));
        assert_eq!(orders, [[a, b], [b, a], [a, b]]);
        assert_eq!(endpoint.in_turn(vec![a, b]), [b, a]);
        assert_eq!(endpoint.in_turn(Vec::new()), []);
    }
}
