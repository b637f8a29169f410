//! A path in a bucket, behind a scripted relay.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::SystemTime;

use lock_core::backend::{Finding, ProviderUrl};
use lock_core::{LockClient, Result};
use lock_harness::http::{Message, Relay};
use lock_harness::{allow_for_load, azurite, minio};
use lock_object_store::{ObjectStoreConfig, ObjectStoreProvider};
use serde_json::{Value, json};

pub(crate) static MINIO: LazyLock<minio::Server> = LazyLock::new(minio::Server::start);
static AZURITE: LazyLock<azurite::Server> = LazyLock::new(azurite::Server::start);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    S3,
    Azure,
}

pub(crate) const SERVICES: [Service; 2] = [Service::S3, Service::Azure];

impl Service {
    pub(crate) fn port(self) -> u16 {
        match self {
            Self::S3 => MINIO.port,
            Self::Azure => AZURITE.port,
        }
    }

    /// Returns the URL of a bucket and a path in it, through a loopback port.
    pub(crate) fn url(self, place: &str, port: u16) -> String {
        let url = match self {
            Self::S3 => minio::url(place, port),
            Self::Azure => azurite::url(place, port),
        };
        allow_for_load(url, |url| url + "&connect_timeout=60s")
    }

    pub(crate) fn forward(self, request: &Message) -> Message {
        request.send_to(self.port()).unwrap()
    }

    /// Returns the header with leasehold's metadata.
    pub(crate) fn marker(self) -> &'static str {
        match self {
            Self::S3 => "x-amz-meta-leaseholdkeep",
            Self::Azure => "x-ms-meta-leaseholdkeep",
        }
    }
}

pub(crate) async fn connect(url: &str) -> Result<ObjectStoreProvider> {
    ObjectStoreProvider::connect(ObjectStoreConfig::from_url(&ProviderUrl::parse(url)?)?).await
}

/// A new path in the bucket `locks`, and a relay in front of its server.
pub(crate) struct Place {
    pub(crate) service: Service,
    /// The bucket and the path.
    pub(crate) name: String,
    pub(crate) relay: Relay,
}

impl Place {
    /// Creates a place whose relay has passed the probe, which would dwarf most tests.
    pub(crate) fn new(service: Service) -> Self {
        let place = Self::unprobed(service);
        place.trust(&place.url());
        place
    }

    pub(crate) fn unprobed(service: Service) -> Self {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let name = format!("locks/{}", CREATED.fetch_add(1, Ordering::Relaxed));
        Self { service, name, relay: Relay::to(service.port()) }
    }

    /// Records a pass of the probe for the endpoint in a URL.
    pub(crate) fn trust(&self, url: &str) {
        let endpoint = url.split_once("endpoint=").unwrap().1.split('&').next().unwrap();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let known = self.get("probe/verdict").map(|it| it.text().parse::<Value>().unwrap());
        let mut known = known.unwrap_or_else(|| json!({ "passed": [] }));
        let passed = json!({ "endpoint": endpoint, "at": now, "unquoted": false });
        known["passed"].as_array_mut().unwrap().push(passed);
        self.put("probe/verdict", &known.to_string(), true);
    }

    pub(crate) fn url(&self) -> String {
        self.service.url(&self.name, self.relay.port)
    }

    /// Connects through the relay. `options` is empty, or starts with `&`.
    pub(crate) async fn try_client(&self, options: &str) -> Result<LockClient> {
        connect(&(self.url() + options)).await.map(LockClient::new)
    }

    /// Connects through the relay, and forgets the requests of that.
    pub(crate) async fn client(&self) -> LockClient {
        let locks = self.try_client("").await.unwrap();
        self.relay.take_requests();
        locks
    }

    /// Lets `script` answer the next `count` requests with this method, and forwards all others.
    pub(crate) fn answer(
        &self,
        method: &'static str,
        count: u32,
        script: impl Fn(&Message) -> Option<Message> + Send + Sync + 'static,
    ) {
        let seen = AtomicU32::new(0);
        let service = self.service;
        self.relay.script(move |request| {
            let is_due = request.is(method) && !is_link_probe(request);
            match is_due && seen.fetch_add(1, Ordering::SeqCst) < count {
                true => script(request),
                false => Some(service.forward(request)),
            }
        });
    }

    /// Returns the methods of the requests since the last call.
    pub(crate) fn take_methods(&self) -> Vec<String> {
        let requests = self.relay.take_requests().into_iter().filter(|it| !is_link_probe(it));
        requests.map(|request| request.line.split(' ').next().unwrap().to_owned()).collect()
    }

    /// Returns an authorized request for an object, given its name within the path.
    pub(crate) fn request(&self, method: &str, name: &str, body: &str) -> Message {
        let place = format!("{}/{}", self.name, name.replace('=', "%3D"));
        match self.service {
            Service::S3 => minio::request(method, &place, body),
            Service::Azure => azurite::request(method, &place, body),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Message> {
        let response = self.service.forward(&self.request("GET", name, ""));
        (response.target() == "200").then_some(response)
    }

    /// Writes an object, with our metadata or as another program would.
    pub(crate) fn put(&self, name: &str, content: &str, is_ours: bool) {
        let request = self.request("PUT", name, content);
        let request = if is_ours { request.with(self.service.marker(), "0") } else { request };
        let response = self.service.forward(&request);
        assert!(response.target().starts_with("20"), "{}", response.text());
    }

    /// Returns the names of the objects, other than those of the probe.
    pub(crate) fn locks_and_values(&self) -> Vec<String> {
        let (bucket, path) = self.name.split_once('/').unwrap();
        let request = match self.service {
            Service::S3 => minio::request("GET", &format!("{bucket}?prefix={path}/"), ""),
            Service::Azure => {
                let query = format!("{bucket}?restype=container&comp=list&prefix={path}/");
                azurite::request("GET", &query, "")
            }
        };
        let listing = self.service.forward(&request);
        let start = format!(">{path}/");
        let names =
            listing.text().split(&start).skip(1).map(|rest| rest.split('<').next().unwrap());
        let is_record = |name: &&str| name.starts_with("locks/") || name.starts_with("values/");
        names.filter(is_record).map(str::to_owned).collect()
    }

    pub(crate) fn delete(&self, name: &str) {
        let response = self.service.forward(&self.request("DELETE", name, ""));
        assert!(response.target().starts_with("20"), "{}", response.text());
    }
}

/// Returns whether a request only tests a new connection.
pub(crate) fn is_link_probe(request: &Message) -> bool {
    request.target() == "/"
}

pub(crate) fn dated(response: Message, date: SystemTime) -> Message {
    response.with("date", &httpdate::fmt_http_date(date))
}

/// Returns an error response. Azure's have the same form as S3's.
pub(crate) fn refusal(status: u16, code: &str) -> Message {
    dated(minio::refusal(status, code), SystemTime::now())
}

/// Returns the problems that `doctor` would report.
pub(crate) async fn problems(locks: &LockClient) -> String {
    let problem = |finding: Finding| finding.advice.is_some().then_some(finding.what);
    Vec::from_iter(locks.examine().await.unwrap().into_iter().filter_map(problem)).join("; ")
}

pub(crate) async fn listed(locks: &LockClient) -> Vec<String> {
    let mut listing = locks.list("");
    let mut keys = Vec::new();
    while let Some(page) = listing.next_page().await.unwrap() {
        keys.extend(page.iter().map(|(key, _)| key.to_string()));
    }
    keys
}
