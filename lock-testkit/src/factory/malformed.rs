//! URLs with typical mistakes, derived from the working URL.

use super::subject::FactorySubject;
use super::text::Parts;

/// A URL, with a description of what is wrong or unusual about it.
#[derive(Debug)]
pub(super) struct OddUrl {
    pub(super) what: String,
    pub(super) url: String,
}

fn odd(what: &str, url: impl Into<String>) -> OddUrl {
    OddUrl { what: what.to_owned(), url: url.into() }
}

/// Returns URLs that cannot work with any store.
pub(super) fn broken(working: &str) -> Vec<OddUrl> {
    let parts = Parts::of(working);
    let at = |hosts: &str| Parts { hosts: hosts.to_owned(), ..parts.clone() }.url();
    vec![
        odd("a port that is not a number", at("127.0.0.1:port")),
        odd("a port above 65535", at("127.0.0.1:65536")),
        odd("a negative port", at("127.0.0.1:-1")),
        odd("an IPv6 address without its closing bracket", at("[::1")),
        odd("a fragment", format!("{working}#fragment")),
        odd("no slashes after its scheme", format!("{}:", parts.scheme)),
        odd("no scheme", working.replacen(&parts.scheme, "", 1)),
    ]
}

/// Returns URLs that only some stores support.
pub(super) fn unusual(working: &str) -> Vec<OddUrl> {
    let parts = Parts::of(working);
    let at = |hosts: &str| Parts { hosts: hosts.to_owned(), ..parts.clone() }.url();
    let user = |user: &str| Parts { user: user.to_owned(), ..parts.clone() }.url();
    let path = |more: &str| Parts { path: format!("{}{more}", parts.path), ..parts.clone() }.url();

    vec![
        odd("nothing after its scheme", format!("{}://", parts.scheme)),
        odd("no host", at("")),
        odd("an empty host in a list", at(&format!("{},", parts.hosts))),
        odd("port 0", at("127.0.0.1:0")),
        odd("no port after a colon", at("127.0.0.1:")),
        odd("a bad percent-escape in its user name", user("%zz:%f@")),
        odd("a percent-escape that is not UTF-8 in its password", user("app:%ff%fe@")),
        odd("a zero byte in its password", user("app:%00@")),
        odd("a user name without a password", user("nobody@")),
        odd("a bad percent-escape in its path", path("/%zz")),
        odd("a zero byte in its path", path("/a%00b")),
        odd("extra slashes in its path", path("///")),
    ]
}

/// Returns variants of the working URL with unusual values for each known option.
pub(super) fn unusual_values(subject: &FactorySubject) -> Vec<OddUrl> {
    // Includes numbers and durations that are out of range, or that overflow when added to the
    // current time.
    let values = [
        "",
        "0",
        "-1",
        "%zz",
        "%00",
        "%F0%9F%94%92",
        "18446744073709551615",
        "18446744073709551616",
        "0s",
        "1ns",
        "18446744073709551615s",
        "500000000000years",
    ];

    let names = subject.options().iter().map(|(name, _)| name);
    let all = names.flat_map(|name| {
        values.map(|value| {
            let what = format!("the value `{value}` for the option `{name}`");
            odd(&what, Parts::of(subject.url()).option(name, &[value]).url())
        })
    });
    all.collect()
}
