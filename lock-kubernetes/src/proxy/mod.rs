//! Chooses the proxy for a kubeconfig's cluster, by the rules of `kubectl`.

use std::net::IpAddr;

use http::Uri;
use lock_core::{Error, Result};

/// Returns the proxy through which to reach `server`, given its cluster's `proxy-url`.
pub(crate) fn choose(server: &Uri, configured: Option<&str>) -> Result<Option<Uri>> {
    // `NO_PROXY` lists exceptions to the variable, and none to the kubeconfig.
    if let Some(url) = configured.filter(|url| !url.is_empty()) {
        return parse(url, "the kubeconfig's `proxy-url`").map(Some);
    }

    let Some(url) = variable("HTTPS_PROXY") else { return Ok(None) };
    if is_exempt(server, &variable("NO_PROXY").unwrap_or_default()) {
        return Ok(None);
    }
    let url = if url.contains("://") { url } else { format!("http://{url}") };
    parse(&url, "`HTTPS_PROXY`").map(Some)
}

/// Returns a variable, or its lower-case form if it is unset or empty.
fn variable(name: &str) -> Option<String> {
    let names = [name.to_owned(), name.to_ascii_lowercase()];
    names.iter().filter_map(|name| std::env::var(name).ok()).find(|value| !value.is_empty())
}

/// Parses a proxy's URL. The error does not quote it, because it may have a password.
fn parse(url: &str, origin: &str) -> Result<Uri> {
    url.parse().map_err(|_| {
        Error::misconfigured(format!("{origin} is not a URL like `http://proxy.example:3128`"))
    })
}

/// Returns whether a server is on loopback, or matches an entry of a `NO_PROXY` list.
fn is_exempt(server: &Uri, exceptions: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']).to_ascii_lowercase();
    let default_port = if server.scheme_str() == Some("http") { 80 } else { 443 };
    let port = server.port_u16().unwrap_or(default_port);

    host == "localhost"
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
        || exceptions.to_ascii_lowercase().split(',').any(|it| matches(it.trim(), &host, port))
}

/// Returns whether an entry of `NO_PROXY` covers a server. One that makes no sense covers none.
fn matches(entry: &str, host: &str, port: u16) -> bool {
    if entry == "*" {
        return true;
    }
    if let Some((network, bits)) = entry.split_once('/') {
        return is_in_range(host, network, bits).unwrap_or_default();
    }

    // An IPv6 address has colons of its own, and needs brackets to have a port.
    let name = match entry.rsplit_once(':') {
        Some((name, only)) if name.ends_with(']') || !name.contains(':') => {
            if only.parse() != Ok(port) {
                return false;
            }
            name.trim_matches(['[', ']'])
        }
        _ => entry,
    };
    if let Ok(address) = name.parse::<IpAddr>() {
        return host.parse() == Ok(address);
    }

    let domain = name.trim_start_matches(['*', '.']);
    let subdomain = host.strip_suffix(domain).filter(|_| !domain.is_empty());
    subdomain.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns whether a host is an address in a CIDR range, or `None` if they cannot be compared.
fn is_in_range(host: &str, network: &str, bits: &str) -> Option<bool> {
    let common_bits = match (host.parse().ok()?, network.parse().ok()?) {
        (IpAddr::V4(one), IpAddr::V4(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        (IpAddr::V6(one), IpAddr::V6(other)) => (one.to_bits() ^ other.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common_bits >= bits.parse().ok()?)
}

#[cfg(test)]
mod tests;
