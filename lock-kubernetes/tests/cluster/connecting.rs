//! URLs, kubeconfig files and credentials.

use lock_core::backend::ProviderUrl;
use lock_core::registry::ProviderRegistry;
use lock_core::{Capabilities, Error, ErrorKind};
use lock_harness::kubernetes::ADMIN;
use lock_harness::{Port, Proxy};
use lock_kubernetes::{KubernetesConfig, KubernetesProvider};
use lock_register::RegisterFactory;
use lock_testkit::{FactorySubject, factory_conformance};

use crate::support::{Namespace, PATIENCE, common_server, fail_once, patient, replace};

const WRONG: &str = "hunter2";

/// The suite also tries a bare `kubernetes://`, which would read this machine's kubeconfig.
fn with_own_kubeconfig(url: &ProviderUrl) -> lock_core::Result<KubernetesConfig> {
    let config = KubernetesConfig::from_url(url)?;
    let options = url.options(&["prefix", "skew", "kubeconfig", "context", "connect_timeout"])?;
    options.get("kubeconfig").map(|_| config).ok_or_else(|| Error::misconfigured("no `kubeconfig`"))
}

factory_conformance!(kubernetes_urls, || async {
    let namespace = Namespace::create().await;
    let server = common_server();
    let url = move |port: u16, token: Option<&str>, timeout: &str| {
        let Namespace { server, name, .. } = &namespace;
        let file = server.kubeconfig(port, token.unwrap_or(&server.token));
        format!("kubernetes://{name}?kubeconfig={}&connect_timeout={timeout}", file.display())
    };
    let factory =
        RegisterFactory::new(&["kubernetes"], with_own_kubeconfig, KubernetesProvider::connect);
    let working = url(server.port, None, "30s");
    FactorySubject::new(factory, &working)
        .secret(&server.token)
        .wrong_password(url(server.port, Some(WRONG), "30s"))
        .secret(WRONG)
        .at(move |address| url(address.rsplit(':').next().unwrap().parse().unwrap(), None, "300ms"))
        .option("prefix", "app-")
        .option("skew", "3s")
        .option("context", "test")
        .option("connect_timeout", "30s")
        .time_limit(std::time::Duration::from_secs(70))
        .guarded_by(server)
        // A URL has no host, and its credentials and certificates are in the kubeconfig.
        .pin_skips(
            "w3_several_hosts_work_or_are_refused_with_a_reason
             common_url_options_work_or_are_rejected
             common_tls_options_work_or_are_rejected
             callback_replaces_the_credentials_in_the_url
             password_rotation_loses_no_lock_and_fails_no_request",
        )
});

#[tokio::test]
async fn a_lazy_provider_with_a_prefix_uses_the_namespace_of_the_context() {
    let server = common_server();
    let registry = ProviderRegistry::new().register(lock_kubernetes::factory()).unwrap();
    let url = server.url().replacen("kubernetes://billing", "k8s://", 1)
        + "&prefix=lazy-&connect_timeout=3m";
    let eager = registry.provider(&url).await.unwrap();
    let lazy = registry.provider(&format!("{url}&connect=lazy")).await.unwrap();
    assert_eq!(Capabilities::of(&*lazy), Capabilities::of(&*eager));
    let locks = lock_core::LockClient::builder(lazy).unavailable_after(PATIENCE).build().unwrap();
    let _guard = locks.lock("k").acquire().await.unwrap();
    server.kubectl(&["get", "lease", "lazy-k", "--namespace=billing"]);
}

/// Covers G3.
#[tokio::test]
async fn new_credentials_are_picked_up_but_another_cluster_is_not() {
    let namespace = Namespace::create().await;
    let server = &namespace.server;
    let proxy = Proxy::to(namespace.server.port);
    let file = server.kubeconfig(proxy.port, &server.token);
    let locks = patient(namespace.config_at(proxy.port).kubeconfig(&file)).await;
    let guard = locks.lock("k").acquire().await.unwrap();

    replace(&file, &server.token, WRONG);
    fail_once(&proxy, &guard).await;
    let late = async {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        replace(&file, WRONG, ADMIN);
    };
    tokio::join!(guard.renew(), late).0.unwrap();

    let closed = Port::reserve();
    replace(&file, &format!(":{}'", proxy.port), &format!(":{}'", closed.number()));
    fail_once(&proxy, &guard).await;
    guard.release().await.unwrap();
}

/// Covers W3.
#[tokio::test]
async fn unusable_kubeconfigs_are_explained_without_their_secrets() {
    let server = common_server();
    let token = format!("token: '{WRONG}'");
    let plugin = |script: &str| {
        format!(
            "exec: {{apiVersion: client.authentication.k8s.io/v1, interactiveMode: Never, command: sh, \
             args: [-c, '{script}'], env: [{{name: SECRET, value: {WRONG}}}]}}"
        )
    };
    for (old, new, kind, says) in [
        (&*token, format!("{token} ]"), ErrorKind::Misconfigured, "malformed"),
        (&token, plugin("echo $SECRET; exit 3"), ErrorKind::Denied, "plugin failed"),
        (&token, plugin("echo $SECRET"), ErrorKind::Denied, "returned no credentials"),
        (&token, "tokenFile: /no/such/file".into(), ErrorKind::Denied, "/no/such/file"),
        (&token, "tokenFile: /dev/zero".into(), ErrorKind::Denied, "larger than 1 MiB"),
        (&token, "tokenFile: /dev/null".into(), ErrorKind::Denied, "`/dev/null` is empty"),
        (&token, format!("token: \"{WRONG}\\n.\""), ErrorKind::Denied, "a single line"),
        (&token, "client-key: /dev/zero".into(), ErrorKind::Misconfigured, "larger than 16 MiB"),
        ("ca.crt", "ca.key".into(), ErrorKind::Misconfigured, "ca.key` has no `CERTIFICATE`"),
        (&token, plugin("").replace("command: sh", "command: gone"), ErrorKind::Denied, "`gone`"),
        (&token, "as-uid: ''".into(), ErrorKind::Denied, "no credentials"),
        ("current-context: test", "current-context: gone".into(), ErrorKind::Misconfigured, "gone"),
        ("server: 'https://", "server: '".into(), ErrorKind::Misconfigured, "`server` must start"),
        ("ca.crt", "self.crt".into(), ErrorKind::Misconfigured, "certificate authority"),
    ] {
        let file = server.kubeconfig(server.port, WRONG);
        replace(&file, old, &new);
        let config = KubernetesConfig::new().kubeconfig(file).connect_timeout(PATIENCE);
        let error = KubernetesProvider::connect(config).await.unwrap_err();
        assert!(error.kind() == kind && error.to_string().contains(says), "{new}: {error:#}");
        let shown = format!("{error:#} {error:?}");
        assert!(!shown.contains(WRONG) && !shown.contains("104, 117, 110"), "{shown}");
    }
}

#[tokio::test]
async fn kubeconfigs_that_kubectl_accepts_connect() {
    let namespace = Namespace::create().await;
    let server = &namespace.server;
    let token = format!("token: '{}'", server.token);
    let original = server.kubeconfig(server.port, &server.token);
    let text = std::fs::read_to_string(&original).unwrap();

    let token_file = original.with_extension("token");
    std::fs::write(&token_file, format!("\u{feff}{}\r\n", server.token)).unwrap();
    let credential =
        format!(r#"{{"kind":"ExecCredential","status":{{"token":"{}"}}}}"#, server.token);
    let plugin = format!(
        "exec: {{apiVersion: client.authentication.k8s.io/v1, command: echo, args: ['{credential}']}}"
    );
    let [ca, untidy_ca] = [lock_harness::ca(), lock_harness::untidy_certificate("ca.crt")];

    let edited = [
        ("contexts: [", "contexts: [{name: unused, context: {user: gone}}, ".to_owned()),
        (
            "users: [",
            "users: [{name: unused, user: {auth-provider: {name: gcp, config: null}}}, ".into(),
        ),
        (&token, format!("token: '', {plugin}")),
        (&token, format!("{token}, username: '', password: ''")),
        (&token, format!("{token}, client-certificate: '', client-key-data: ''")),
        (&token, format!("tokenFile: {}", token_file.file_name().unwrap().display())),
        ("namespace: ", "namespace: '', ignored: ".into()),
        ("certificate-authority:", "certificate-authority-data: '', certificate-authority:".into()),
        (ca.to_str().unwrap(), untidy_ca.display().to_string()),
    ]
    .map(|(old, new)| text.replace(old, &new).into_bytes());
    let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for (number, bytes) in edited.into_iter().chain([utf16, marked.into_bytes()]).enumerate() {
        assert_ne!(bytes, text.as_bytes());
        let file = original.with_extension(number.to_string());
        std::fs::write(&file, bytes).unwrap();
        let locks = patient(namespace.config_at(server.port).kubeconfig(file)).await;
        locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    }
}

/// Covers W3.
#[tokio::test]
async fn a_denial_just_after_an_outage_is_temporary() {
    let namespace = Namespace::create().await;
    let proxy = Proxy::to(namespace.server.port);
    let guard = patient(namespace.config_at(proxy.port)).await.lock("k").acquire().await.unwrap();
    namespace.allow(false).await;
    assert!(guard.renew().await.unwrap_err().is_denied());
    fail_once(&proxy, &guard).await;
    let error = guard.renew().await.unwrap_err();
    assert!(error.is_unavailable() && format!("{error:#}").contains("bind a Role"), "{error:#}");
}
