//! A namespace for each test, and clients whose requests a test can intercept.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Method, Request, Response};
use lock_core::LockClient;
use lock_harness::kubernetes::{ADMIN, NAMESPACE, Server};
use lock_harness::{Shared, allow_for_load};
use lock_kubernetes::kube::client::Body;
use lock_kubernetes::kube::config::Kubeconfig;
use lock_kubernetes::kube::{self, Client, Config};
use lock_kubernetes::{KubernetesConfig, KubernetesProvider, lease_name};
use serde_json::{Value, json};

/// The timeout for an event, and the TTL of a lock whose expiry is not under test.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces";

pub(crate) fn common_server() -> Arc<Server> {
    static SERVER: Shared<Server> = Shared::new();
    SERVER.get(Server::start)
}

pub(crate) async fn soon<T>(event: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, event).await.expect("timed out")
}

pub(crate) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    soon(async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

/// Connects a client that a slow machine does not make fail.
pub(crate) async fn patient(config: KubernetesConfig) -> LockClient {
    let provider = KubernetesProvider::connect(config).await.unwrap();
    let builder = LockClient::builder(provider).ttl(PATIENCE).wait_at_most(PATIENCE);
    builder.request_timeout(PATIENCE / 4).build().unwrap()
}

#[allow(deprecated, reason = "rustls prefers aws-lc, but our `tls` feature uses ring")]
fn client(kubeconfig: PathBuf) -> Client {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let mut config = Config::try_from(Kubeconfig::read_from(kubeconfig).unwrap()).unwrap();
    config.proxy_url = None;
    config.default_retry = false;
    Client::try_from(config).unwrap()
}

/// A new namespace, in which the service account has the rules of the manual's Role.
#[derive(Clone)]
pub(crate) struct Namespace {
    pub(crate) server: Arc<Server>,
    pub(crate) name: String,
    admin: Client,
}

impl Namespace {
    pub(crate) async fn create() -> Self {
        Self::on(common_server(), None).await
    }

    /// Creates a namespace with other rules.
    pub(crate) async fn on(server: Arc<Server>, rules: Option<Value>) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("case-{}", NEXT.fetch_add(1, Ordering::Relaxed));
        let admin = client(server.kubeconfig(server.port, ADMIN));
        let it = Self { server, name, admin };
        it.expect(Method::POST, "/api/v1/namespaces", json!({"metadata": {"name": it.name}})).await;
        let role = format!("{RBAC}/{NAMESPACE}/roles/locks");
        let documented = it.expect(Method::GET, &role, Value::Null).await["rules"].take();
        let role = json!({"metadata": {"name": "locks"}, "rules": rules.unwrap_or(documented)});
        it.expect(Method::POST, &format!("{RBAC}/{}/roles", it.name), role).await;
        it.allow(true).await;
        it
    }

    /// Sends a request as the administrator, and returns the status and the body.
    pub(crate) async fn request(&self, method: Method, path: &str, body: Value) -> (u16, Value) {
        let kind = if method == Method::PATCH { "merge-patch+json" } else { "json" };
        let request = Request::builder().method(method).uri(path);
        let request = request.header("content-type", format!("application/{kind}"));
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let response = self.admin.send(request.body(body.into()).unwrap()).await.unwrap();
        let code = response.status().as_u16();
        (
            code,
            serde_json::from_slice(&response.into_body().collect_bytes().await.unwrap()).unwrap(),
        )
    }

    pub(crate) async fn expect(&self, method: Method, path: &str, body: Value) -> Value {
        let (code, body) = self.request(method, path, body).await;
        assert!(code < 300, "{path}: {body}");
        body
    }

    /// Binds or unbinds the Role, and waits until that has taken effect.
    pub(crate) async fn allow(&self, on: bool) {
        let path = format!("{RBAC}/{}/rolebindings", self.name);
        if on {
            let binding = json!({
                "metadata": {"name": "locks"},
                "roleRef": {"kind": "Role", "name": "locks"},
                "subjects": [{"kind": "ServiceAccount", "name": "worker", "namespace": NAMESPACE}],
            });
            self.expect(Method::POST, &path, binding).await;
        } else {
            self.expect(Method::DELETE, &format!("{path}/locks"), Value::Null).await;
        }
        let review = json!({"spec": {
            "user": format!("system:serviceaccount:{NAMESPACE}:worker"),
            "resourceAttributes": {
                "namespace": self.name, "verb": "get", "group": "coordination.k8s.io",
                "resource": "leases", "name": "k",
            },
        }});
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let deadline = tokio::time::Instant::now() + PATIENCE;
        while self.expect(Method::POST, path, review.clone()).await["status"]["allowed"] != on {
            assert!(tokio::time::Instant::now() < deadline, "the Role's binding has no effect");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn leases(&self) -> String {
        format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", self.name)
    }

    pub(crate) fn path(&self, key: &str) -> String {
        format!("{}/{}", self.leases(), lease_name(key))
    }

    /// Returns a key's Lease, or null.
    pub(crate) async fn lease(&self, key: &str) -> Value {
        let (code, lease) = self.request(Method::GET, &self.path(key), Value::Null).await;
        assert_matches!(code, 200 | 404, "{lease}");
        if code == 200 { lease } else { Value::Null }
    }

    pub(crate) async fn holder(&self, key: &str) -> String {
        self.lease(key).await["spec"]["holderIdentity"].as_str().unwrap_or_default().to_owned()
    }

    /// Applies a merge patch to a key's Lease, which is created if necessary.
    pub(crate) async fn patch(&self, key: &str, patch: Value) {
        // The server keeps no `managedFields` for an object that was created without any field.
        let new = json!({"metadata": {"name": lease_name(key)}, "spec": {"leaseTransitions": 0}});
        self.request(Method::POST, &self.leases(), new).await;
        self.expect(Method::PATCH, &self.path(key), patch).await;
    }

    /// Changes the record in a key's Lease, if it has one.
    pub(crate) async fn edit_record(&self, key: &str, edit: impl Fn(&mut Value)) {
        loop {
            let mut lease = self.lease(key).await;
            let text = &mut lease["metadata"]["annotations"]["leasehold/record"];
            let Some(Ok(mut record)) = text.as_str().map(serde_json::from_str::<Value>) else {
                return;
            };
            edit(&mut record);
            record["nonce"] = record["nonce"].as_u64().unwrap().wrapping_add(1).into();
            *text = record.to_string().into();
            match self.request(Method::PUT, &self.path(key), lease).await {
                (409, _) => {}
                (code, body) => return assert_eq!(code, 200, "{body}"),
            }
        }
    }

    /// Returns the service account's configuration for a port. All clocks here are the same.
    pub(crate) fn config_at(&self, port: u16) -> KubernetesConfig {
        self.configure(
            KubernetesConfig::new().kubeconfig(self.server.kubeconfig(port, &self.server.token)),
        )
    }

    fn configure(&self, config: KubernetesConfig) -> KubernetesConfig {
        let config = config.namespace(&self.name).skew(Duration::ZERO);
        allow_for_load(config, |config| config.connect_timeout(PATIENCE))
    }

    pub(crate) async fn locks(&self) -> LockClient {
        patient(self.config_at(self.server.port)).await
    }

    /// Returns a configuration whose requests go through `hook`, which gets the real client.
    pub(crate) fn intercepted<F>(
        &self,
        hook: impl Fn(Request<Body>, Client) -> F + Send + 'static,
    ) -> KubernetesConfig
    where
        F: Future<Output = kube::Result<Response<Body>>> + Send + 'static,
    {
        let real = client(self.server.kubeconfig(self.server.port, &self.server.token));
        let service = tower::service_fn(move |request| hook(request, real.clone()));
        self.configure(KubernetesConfig::client(Client::new(service, "default")))
    }

    /// Connects a client whose responses are logged, after connecting, as `GET 200` or `WATCH 403`.
    pub(crate) async fn logged(&self) -> (LockClient, Log) {
        let log = Log::default();
        let writer = log.clone();
        let locks = patient(self.intercepted(move |request, real| {
            let is_watch = request.uri().query().is_some_and(|query| query.contains("watch="));
            let verb = if is_watch { "WATCH".to_owned() } else { request.method().to_string() };
            let log = writer.clone();
            async move {
                let response = real.send(request).await?;
                log.0.lock().unwrap().push(format!("{verb} {}", response.status().as_u16()));
                Ok(response)
            }
        }));
        let locks = locks.await;
        log.0.lock().unwrap().clear();
        (locks, log)
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Log(Arc<Mutex<Vec<String>>>);

impl Log {
    pub(crate) fn count(&self, part: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|line| line.contains(part)).count()
    }
}

pub(crate) fn replace(file: &std::path::Path, old: &str, new: &str) {
    let text = std::fs::read_to_string(file).unwrap();
    assert!(text.contains(old), "{old}");
    std::fs::write(file, text.replace(old, new)).unwrap();
}

/// Makes one renewal fail, after which the provider builds a new client.
pub(crate) async fn fail_once(proxy: &lock_harness::Proxy, guard: &lock_core::LockGuard) {
    proxy.refuse(true);
    proxy.cut();
    assert!(guard.renew().await.unwrap_err().is_unavailable());
    proxy.refuse(false);
}
