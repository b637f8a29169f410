//! Writes and reads other programs' data at a lock key.

use lock_harness::redis::Server;
use lock_testkit::Foreign;

/// Replaces the value at `key` with foreign data.
pub(crate) fn plant(server: &Server, key: &str, foreign: Foreign) -> bool {
    server.send(&["DEL", key]);
    let reply = match foreign {
        Foreign::Lock => server.send(&["SET", key, "theirs"]),
        Foreign::LockFor(ttl) => {
            server.send(&["SET", key, "theirs", "PX", &ttl.as_millis().to_string()])
        }
        Foreign::Data => server.send(&["RPUSH", key, "not", "a", "lock"]),
        _ => return false,
    };
    assert!(!reply.starts_with('-'), "{reply}");
    true
}

/// Describes the type and value at `key`, and whether it expires.
pub(crate) fn read(server: &Server, key: &str) -> Option<String> {
    let kind = server.send(&["TYPE", key]);
    let value = match kind.trim() {
        "+none" => return None,
        "+string" => server.send(&["GET", key]),
        "+list" => server.send(&["LRANGE", key, "0", "-1"]),
        other => other.to_owned(),
    };
    let expires = server.send(&["PTTL", key]).trim() != ":-1";
    Some(format!("{kind}{value}expires: {expires}"))
}
