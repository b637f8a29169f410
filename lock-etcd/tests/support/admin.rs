//! Access as `root` through etcd's JSON gateway, which shares no code with the crate under test and
//! is far cheaper than starting `etcdctl`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::OnceLock;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lock_harness::wait_until;
use serde_json::{Value, json};

#[derive(Debug)]
pub(crate) struct Admin {
    port: u16,
    token: OnceLock<String>,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Key {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) lease: i64,
    pub(crate) modified: i64,
}

impl Admin {
    pub(crate) fn new(port: u16) -> Self {
        Self { port, token: OnceLock::new() }
    }

    /// Returns the keys with this prefix.
    pub(crate) fn keys(&self, prefix: &str) -> Vec<Key> {
        let text = |value: &Value| {
            let bytes = STANDARD.decode(value.as_str().unwrap_or_default()).unwrap();
            String::from_utf8_lossy(&bytes).into_owned()
        };
        let key = |kv: &Value| Key {
            name: text(&kv["key"]),
            value: text(&kv["value"]),
            lease: number(&kv["lease"]),
            modified: number(&kv["mod_revision"]),
        };
        let response = self.call("kv/range", &range(prefix));
        response["kvs"].as_array().into_iter().flatten().map(key).collect()
    }

    /// Returns the only key with this prefix.
    pub(crate) fn key(&self, prefix: &str) -> Key {
        let [key] = self.keys(prefix).try_into().unwrap();
        key
    }

    pub(crate) fn put(&self, Key { name, value, lease, .. }: &Key) {
        let [key, value] = [name, value].map(|text| STANDARD.encode(text));
        self.call("kv/put", &json!({ "key": key, "value": value, "lease": lease.to_string() }));
    }

    pub(crate) fn delete(&self, prefix: &str) {
        self.call("kv/deleterange", &range(prefix));
    }

    /// Replaces all keys with this prefix by one, in two steps of which the first is the write.
    pub(crate) fn replace(&self, prefix: &str, value: &str, ttl: Option<Duration>) {
        let grant = |ttl: Duration| json!({ "TTL": ttl.as_millis().div_ceil(1_000).to_string() });
        let lease = ttl.map_or(0, |ttl| number(&self.call("lease/grant", &grant(ttl))["ID"]));
        let name = format!("{prefix}theirs");
        let key = STANDARD.encode(&name);
        let value = STANDARD.encode(value);
        self.call("kv/put", &json!({ "key": key, "value": value, "lease": lease.to_string() }));
        // The names of our claims are hexadecimal, and so come first.
        self.call("kv/deleterange", &json!({ "key": STANDARD.encode(prefix), "range_end": key }));
    }

    /// Returns a field of the header of a linearizable read, such as `revision`.
    pub(crate) fn header(&self, field: &str) -> i64 {
        number(&self.call("kv/range", &range("none"))["header"][field])
    }

    pub(crate) fn leases(&self) -> Vec<i64> {
        let response = self.call("lease/leases", &json!({}));
        response["leases"].as_array().into_iter().flatten().map(|one| number(&one["ID"])).collect()
    }

    /// Returns a field of the member's status, such as `raftIndex`.
    pub(crate) fn status(&self, field: &str) -> i64 {
        number(&self.call("maintenance/status", &json!({}))[field])
    }

    pub(crate) fn set_password(&self, user: &str, password: &str) {
        self.call("auth/user/changepw", &json!({ "name": user, "password": password }));
    }

    pub(crate) fn compact(&self) {
        self.call("kv/compaction", &json!({ "revision": self.header("revision").to_string() }));
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        let token = self.token.get_or_init(|| {
            let login = json!({ "name": "root", "password": "s3cret" });
            self.post("auth/authenticate", "", &login)["token"].as_str().unwrap().to_owned()
        });
        self.post(path, &format!("Authorization: {token}\r\n"), body)
    }

    /// Sends a request, waiting for as long as the member is unavailable.
    fn post(&self, path: &str, headers: &str, body: &Value) -> Value {
        let body = body.to_string();
        let mut response = String::new();
        let length = body.len();
        let request = format!(
            "POST /v3/{path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        wait_until(|| {
            let Ok(mut stream) = TcpStream::connect(("127.0.0.1", self.port)) else { return false };
            stream.write_all(request.as_bytes()).unwrap();
            response.clear();
            stream.read_to_string(&mut response).unwrap();
            !response.starts_with("HTTP/1.0 503")
        });
        assert!(response.starts_with("HTTP/1.0 200"), "{path}: {response}");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

fn range(prefix: &str) -> Value {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    json!({ "key": STANDARD.encode(prefix), "range_end": STANDARD.encode(end) })
}

/// The gateway writes 64-bit numbers as strings, and omits zeros.
fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}
