//! The supported deployment topologies.

use std::path::PathBuf;

use lock_core::connection::Credentials;

/// How the deployment is laid out, with the addresses of its servers.
#[derive(Clone, Debug)]
pub(super) enum Topology {
    Tcp { host: String, port: u16 },
    Unix { path: PathBuf },
    Sentinel(Sentinels),
    Cluster { nodes: Vec<(String, u16)> },
}

/// The sentinels to query for the master, and their credentials.
#[derive(Clone, Debug)]
pub(crate) struct Sentinels {
    pub(crate) service: String,
    pub(crate) hosts: Vec<(String, u16)>,
    pub(super) login: Credentials,
}

impl Topology {
    /// Returns the configured addresses, each as `host:port` or the path of a socket.
    pub(super) fn addresses(&self) -> Vec<String> {
        let tcp = |host: &str, port: u16| match host.contains(':') {
            true => format!("[{host}]:{port}"),
            false => format!("{host}:{port}"),
        };
        match self {
            Self::Tcp { host, port } => vec![tcp(host, *port)],
            Self::Unix { path } => vec![path.display().to_string()],
            Self::Sentinel(Sentinels { hosts, .. }) | Self::Cluster { nodes: hosts } => {
                hosts.iter().map(|(host, port)| tcp(host, *port)).collect()
            }
        }
    }
}
