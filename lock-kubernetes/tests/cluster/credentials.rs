//! Credential plugins, token files and credential sources.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use lock_core::LockClient;
use lock_core::connection::{CredentialSource, Credentials};
use lock_harness::Proxy;
use lock_harness::kubernetes::ADMIN;
use lock_kubernetes::{KubernetesConfig, KubernetesProvider};
use lock_testkit::internals::logins;
use serde_json::json;

use crate::support::{Namespace, fail_once, patient, replace, soon, until};

/// A plugin beside its kubeconfig. It logs its input, and then runs a script that tests can change.
struct Plugin {
    config: KubernetesConfig,
    kubeconfig: PathBuf,
    path: PathBuf,
    proxy: Proxy,
}

impl Plugin {
    fn new(namespace: &Namespace) -> Self {
        let proxy = Proxy::to(namespace.server.port);
        let file = namespace.server.kubeconfig(proxy.port, "plugin");
        let path = file.with_file_name(&namespace.name);
        let text = "#!/bin/sh\necho \"$KUBERNETES_EXEC_INFO\" >> $0.log; . $0.script\n";
        // A file that this process has open for writing can be "busy" to execute.
        let mut write = std::process::Command::new("sh");
        assert!(
            write
                .args(["-c", r#"printf %s "$0" > "$1""#, text])
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let exec = format!(
            "exec: {{apiVersion: client.authentication.k8s.io/v1, command: ./{}}}",
            namespace.name
        );
        replace(&file, "token: 'plugin'", &exec);
        let config = namespace.config_at(proxy.port).kubeconfig(file.clone());
        Self { config, kubeconfig: file, path, proxy }
    }

    fn does(&self, script: &str) {
        let new = self.path.with_extension("new");
        std::fs::write(&new, script).unwrap();
        std::fs::rename(new, self.path.with_extension("script")).unwrap();
    }

    fn returns(&self, token: &str, seconds: u64) {
        let expiry = humantime::format_rfc3339(SystemTime::now() + Duration::from_secs(seconds));
        let status = json!({"token": token, "expirationTimestamp": expiry.to_string()});
        self.does(&format!("echo '{}'", json!({"kind": "ExecCredential", "status": status})));
    }

    fn runs(&self) -> Vec<String> {
        let log = std::fs::read_to_string(self.path.with_extension("log")).unwrap_or_default();
        log.lines().map(str::to_owned).collect()
    }
}

/// Covers G3.
#[tokio::test]
async fn a_plugin_runs_once_and_its_token_outlasts_failed_requests() {
    let namespace = Namespace::create().await;
    let plugin = Plugin::new(&namespace);
    plugin.returns(&namespace.server.token, 3_600);
    let guard = patient(plugin.config.clone()).await.lock("k").acquire().await.unwrap();
    plugin.does("exit 1");
    for _ in 0..3 {
        fail_once(&plugin.proxy, &guard).await;
        guard.renew().await.unwrap();
    }
    let [input] = plugin.runs().try_into().unwrap();
    let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stdin());
    assert!(input.contains(&format!("\"interactive\":{is_terminal}")), "{input}");
}

/// Covers G3.
#[tokio::test]
async fn a_plugin_refreshes_in_the_background_before_its_token_expires() {
    let namespace = Namespace::create().await;
    let plugin = Plugin::new(&namespace);
    plugin.returns(&namespace.server.token, 50);
    let guard = patient(plugin.config.clone()).await.lock("k").acquire().await.unwrap();
    plugin.does("while [ -e $0 ]; do sleep 0.2; done");
    until(async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        guard.renew().await.unwrap();
        plugin.runs().len() == 2
    })
    .await;
    guard.release().await.unwrap();
    std::fs::remove_file(&plugin.path).unwrap();
}

/// Covers G3.
#[tokio::test]
async fn a_refresh_that_hangs_is_killed_and_repeated() {
    let namespace = Namespace::create().await;
    let plugin = Plugin::new(&namespace);
    // An interactive plugin may be waiting for a person, and gets five minutes.
    replace(&plugin.kubeconfig, "command:", "interactiveMode: Never, command:");
    plugin.returns(&namespace.server.token, 30);
    let locks = patient(plugin.config.clone()).await;
    plugin.does("touch $0.hung; exec sleep 600");
    for runs in [2, 3] {
        until(async || {
            let _ = locks.inspect("k").await; // only a request starts a run
            plugin.runs().len() == runs
        })
        .await;
        // The run has logged its input, but may not have read its script yet.
        until(async || plugin.path.with_extension("hung").exists()).await;
        plugin.returns(&namespace.server.token, 3_600);
    }
    locks.inspect("k").await.unwrap();
}

#[tokio::test]
async fn a_rejected_token_is_replaced_and_a_slow_plugin_is_named() {
    let namespace = Namespace::create().await;
    let server = &namespace.server;
    let plugin = Plugin::new(&namespace);
    server.kubectl(&["create", "serviceaccount", &namespace.name, "--namespace=billing"]);
    plugin.returns(
        &server.kubectl(&["create", "token", &namespace.name, "--namespace=billing"]),
        3_600,
    );
    let locks = patient(plugin.config.clone()).await;
    plugin.returns(&server.token, 3_600);
    server.kubectl(&["delete", "serviceaccount", &namespace.name, "--namespace=billing"]);
    until(async || locks.inspect("k").await.is_ok()).await;

    plugin.does("echo $$ > $0.pid; exec sleep 600");
    let config = plugin.config.connect_timeout(Duration::from_secs(5));
    let error = KubernetesProvider::connect(config).await.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("plugin"), "{error}");
    let id = std::fs::read_to_string(plugin.path.with_extension("pid")).unwrap();
    until(async || !PathBuf::from("/proc").join(id.trim()).exists()).await;
}

#[tokio::test]
async fn a_token_file_may_end_with_a_line_break() {
    let namespace = Namespace::create().await;
    let file = namespace.server.kubeconfig(namespace.server.port, "file");
    let token = file.with_extension("token");
    std::fs::write(&token, format!("{}\n", namespace.server.token)).unwrap();
    replace(&file, "token: 'file'", &format!("tokenFile: '{}'", token.display()));
    let locks = patient(namespace.config_at(namespace.server.port).kubeconfig(file)).await;
    locks.inspect("k").await.unwrap();
}

#[tokio::test]
async fn a_token_file_with_contents_outranks_the_token_but_not_a_callback() {
    let namespace = Namespace::create().await;
    let server = &namespace.server;
    let right = &*server.token;
    for (token, contents, callback) in [
        ("wrong", Some(right), None),
        ("wrong", Some(&format!("{right}\n")), None),
        (right, Some(" \n"), None),
        (right, None, None),
        ("wrong", Some("wrong"), Some(right)),
    ] {
        let file = server.kubeconfig(server.port, token);
        let token_file = file.with_extension("token");
        contents.inspect(|contents| std::fs::write(&token_file, contents).unwrap());
        replace(&file, "token: ", &format!("tokenFile: '{}', token: ", token_file.display()));

        let mut config = namespace.config_at(server.port).kubeconfig(file);
        if let Some(token) = callback.map(Credentials::from_password) {
            let fetch = move |_| std::future::ready(Ok::<_, lock_core::Error>(token.clone()));
            config = config.credentials(CredentialSource::from_fn(fetch));
        }
        patient(config).await.inspect("k").await.unwrap();
    }
}

/// Covers G3.
#[tokio::test]
async fn a_lock_outlasts_the_files_of_its_credentials() {
    let namespace = Namespace::create().await;
    let server = &namespace.server;
    // The kubeconfig's own token is out of date, and the server ignores an unknown certificate.
    for (others, is_blocked) in [
        ("", false),
        ("", true),
        ("token: wrong,", true),
        ("client-certificate: DIRECTORY/crt, client-key: DIRECTORY/key,", true),
    ] {
        let directory = lock_harness::directory();
        std::fs::write(directory.path().join("token"), &server.token).unwrap();
        for name in ["crt", "key"] {
            let original = lock_harness::certificate(&format!("server.{name}"));
            std::fs::copy(original, directory.path().join(name)).unwrap();
        }
        let user = format!("{others} tokenFile: DIRECTORY/token")
            .replace("DIRECTORY", directory.path().to_str().unwrap());
        let proxy = Proxy::to(server.port);
        let file = server.kubeconfig(proxy.port, "file");
        replace(&file, "token: 'file'", &user);

        let locks = patient(namespace.config_at(proxy.port).kubeconfig(file)).await;
        // A blocked runtime has a quarter of this timeout to respond.
        let lock =
            locks.lock("k").ttl(Duration::from_secs(40)).renewal_timeout(Duration::from_secs(5));
        let guard = lock.renew_every(Duration::from_millis(100)).acquire().await.unwrap();
        drop(directory);
        proxy.refuse(true);
        soon(guard.at_risk()).await.unwrap();
        proxy.refuse(false);

        let before = guard.held_until().unwrap();
        let is_renewed = || guard.held_until().expect(&user) > before;
        if is_blocked {
            lock_harness::wait_until(is_renewed);
        } else {
            until(async || is_renewed()).await;
        }
        guard.release().await.unwrap();
    }
}

#[tokio::test]
async fn locks_survive_a_retired_user_and_a_hanging_source() {
    let namespace = Namespace::create().await;
    let connect = async |source| {
        let proxy = Proxy::to(namespace.server.port);
        let file = namespace.server.kubeconfig(proxy.port, "unused");
        let config = namespace.config_at(proxy.port).kubeconfig(file).credentials(source);
        let store = KubernetesProvider::connect(config).await.unwrap();
        (LockClient::new(store), move |on| proxy.refuse(on))
    };
    let users = [&*namespace.server.token, ADMIN].map(Credentials::from_password);
    logins::check(connect, users, async || namespace.allow(false).await).await;
}
