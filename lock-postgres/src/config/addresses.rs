//! Splits a configuration into one per address.
//!
//! The driver can try several addresses itself, but reports only the last error. A host that is
//! down would then hide that another one has rejected the login or offers no TLS.

use std::net::IpAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, TargetSessionAttrs};

/// A host, the IP address to connect to if there is one, and the port.
type Address = (Host, Option<IpAddr>, u16);

/// Returns a configuration for each address that the hosts currently resolve to. They share
/// `timeout`, so that an unresponsive address leaves time for the others.
pub(crate) async fn split(server: &Config, timeout: Duration) -> Vec<Config> {
    let hosts = hosts(server);
    let given = server.get_hostaddrs();
    // If the lists differ in length, the driver explains the mistake.
    let fits_hosts = |count| count == 0 || count == hosts.len();
    let ports = server.get_ports().len();
    let lists_agree = fits_hosts(given.len()) && (ports == 1 || fits_hosts(ports));

    let mut addresses = Vec::new();
    if lists_agree {
        for (index, (host, port)) in hosts.iter().enumerate() {
            let ips: Vec<_> = match (host, given.get(index)) {
                (Host::Tcp(name), None) => {
                    let found = lookup_host((name.as_str(), *port)).await;
                    found.into_iter().flatten().map(|address| Some(address.ip())).collect()
                }
                (_, ip) => vec![ip.copied()],
            };
            // The driver reports a name that cannot be resolved.
            let ips = if ips.is_empty() { vec![None] } else { ips };
            addresses.extend(ips.into_iter().map(|ip| (host.clone(), ip, *port)));
        }
    }

    spread(server, addresses, timeout)
}

/// Returns each host with its port.
pub(crate) fn hosts(server: &Config) -> Vec<(Host, u16)> {
    let mut hosts = server.get_hosts().to_vec();
    if hosts.is_empty() {
        hosts.extend(server.get_hostaddrs().iter().map(|ip| Host::Tcp(ip.to_string())));
    }
    let ports = server.get_ports();
    let port = |index: usize| ports.get(index).or(ports.first()).copied().unwrap_or(5432);
    hosts.into_iter().enumerate().map(|(index, host)| (host, port(index))).collect()
}

fn spread(server: &Config, mut addresses: Vec<Address>, timeout: Duration) -> Vec<Config> {
    let mut server = server.clone();
    server.connect_timeout(timeout / u32::try_from(addresses.len().max(1)).unwrap_or(u32::MAX));
    if addresses.len() <= 1 {
        return vec![server];
    }
    // An IPv4 and an IPv6 address may belong to the same server.
    let v6 = addresses.iter().filter(|(_, ip, _)| ip.is_some_and(|ip| ip.is_ipv6())).count();
    if v6.max(addresses.len() - v6) > 1 || server.get_hosts().len() > 1 {
        server.target_session_attrs(TargetSessionAttrs::ReadWrite);
    }
    // The driver can hang on a server that accepts the connection but never responds. A random
    // order lets the next attempt start with another one.
    fastrand::shuffle(&mut addresses);
    addresses.into_iter().map(|address| only_for(&server, address)).collect()
}

/// Copies all settings but the addresses, since the driver offers no way to remove those.
fn only_for(server: &Config, (host, ip, port): Address) -> Config {
    let mut copy = Config::new();
    match host {
        Host::Tcp(name) => copy.host(name),
        #[cfg(unix)]
        Host::Unix(path) => copy.host_path(path),
    };

    copy.port(port)
        .ssl_mode(server.get_ssl_mode())
        .ssl_negotiation(server.get_ssl_negotiation())
        .keepalives(server.get_keepalives())
        .keepalives_idle(server.get_keepalives_idle())
        .target_session_attrs(server.get_target_session_attrs())
        .channel_binding(server.get_channel_binding());

    ip.map(|ip| copy.hostaddr(ip));
    server.get_user().map(|user| copy.user(user));
    server.get_password().map(|password| copy.password(password));
    server.get_dbname().map(|database| copy.dbname(database));
    server.get_options().map(|options| copy.options(options));
    server.get_application_name().map(|name| copy.application_name(name));
    server.get_connect_timeout().map(|timeout| copy.connect_timeout(*timeout));
    server.get_tcp_user_timeout().map(|timeout| copy.tcp_user_timeout(*timeout));
    server.get_keepalives_interval().map(|interval| copy.keepalives_interval(interval));
    server.get_keepalives_retries().map(|retries| copy.keepalives_retries(retries));
    copy
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_of(ips: &[&str]) -> Config {
        let address = |ip: &&str| (Host::Tcp("db".into()), ip.parse().ok(), 5432);
        let addresses = ips.iter().map(address).collect();
        spread(Config::new().host("db"), addresses, Duration::from_secs(6)).remove(0)
    }

    #[test]
    fn addresses_share_the_connect_timeout() {
        let ips = ["127.0.0.1", "::1", "127.0.0.2"];
        let limit = |count| first_of(&ips[..count]).get_connect_timeout().unwrap().as_secs();
        assert_eq!([0, 1, 2, 3].map(limit), [6, 6, 3, 2]);
        let primary = |ips| first_of(ips).get_target_session_attrs();
        assert_eq!(primary(&ips[..2]), TargetSessionAttrs::Any, "it may be one server");
        assert_eq!(primary(&ips), TargetSessionAttrs::ReadWrite);
    }

    #[test]
    fn every_setting_is_copied() {
        let server: Config = "host=db hostaddr=127.0.0.1 port=1 user=u password=p dbname=d \
            options=o application_name=a sslmode=require sslnegotiation=direct connect_timeout=1 \
            tcp_user_timeout=2 keepalives=0 keepalives_idle=3 keepalives_interval=4 \
            keepalives_retries=5 target_session_attrs=read-write channel_binding=require"
            .parse()
            .unwrap();
        let address = (Host::Tcp("db".into()), "127.0.0.1".parse().ok(), 1);
        assert_eq!(only_for(&server, address), server);
    }
}
