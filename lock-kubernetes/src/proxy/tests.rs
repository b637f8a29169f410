//! The proxy that a kubeconfig ends up with. The client library reads the variables too, so each
//! case is a child process with an environment of its own. The children connect to nothing.

#![allow(clippy::print_stdout, reason = "the child reports its result")]

use std::path::{Path, PathBuf};

use lock_harness::http::{Message, Relay};
use lock_harness::{Port, directory, run_isolated};

use crate::{KubernetesConfig, KubernetesProvider, kubeconfig};

const PROXY: &str = "http://proxy.test:3128/";
const OWN_PROXY: &str = "http://own.test:3128/";
const SERVER: &str = "https://api.corp.test:6443";
const DIRECT: &str = "direct";

#[test]
#[ignore = "not a test: the child process of the other tests in this file"]
fn child() {
    let Some(file) = std::env::var_os("CHILD_KUBECONFIG") else { return };
    match kubeconfig::load(&mut KubernetesConfig::new().kubeconfig(file)) {
        Ok(config) => match config.proxy_url {
            Some(proxy) => println!("result: {proxy}"),
            None => println!("result: {DIRECT}"),
        },
        Err(error) => println!("result: {error:#} {error:?}"),
    }
}

fn write_kubeconfig(directory: &Path, server: &str, proxy_url: Option<&str>) -> PathBuf {
    let cluster = serde_json::json!({
        "server": server,
        "proxy-url": proxy_url,
        "certificate-authority": lock_harness::ca(),
    });
    let text = format!(
        "current-context: test\ncontexts: [{{name: test, context: {{cluster: test}}}}]\n\
         clusters: [{{name: test, cluster: {cluster}}}]\n"
    );
    let file = directory.join("kubeconfig");
    std::fs::write(&file, text).unwrap();
    file
}

/// Returns the proxy's URL, [`DIRECT`], or the error.
fn route(server: &str, proxy_url: Option<&str>, variables: &[(&str, &str)]) -> String {
    let home = directory();
    let file = write_kubeconfig(home.path(), server, proxy_url);
    let variables = [&[("CHILD_KUBECONFIG", file.to_str().unwrap())], variables].concat();
    run_isolated("proxy::tests::child", home.path(), &Relay::new(|_| None), &variables)
}

fn route_with_exceptions(server: &str, exceptions: &str) -> String {
    route(server, None, &[("HTTPS_PROXY", PROXY), ("NO_PROXY", exceptions)])
}

#[test]
fn stray_commas_and_nonsense_in_no_proxy_are_ignored() {
    for junk in [",", " , ,", "no/host,", "a b,", "10.0.0.0/99,", ":6443,"] {
        assert_eq!(route_with_exceptions(SERVER, junk), PROXY, "{junk}");
        assert_eq!(route_with_exceptions(SERVER, &format!("{junk}corp.test,")), DIRECT, "{junk}");
    }
}

#[test]
fn proxy_url_is_used_whatever_the_variables_say() {
    for exceptions in ["api.corp.test", "*", ","] {
        let variables = [("HTTPS_PROXY", PROXY), ("NO_PROXY", exceptions)];
        assert_eq!(route(SERVER, Some(OWN_PROXY), &variables), OWN_PROXY, "{exceptions}");
    }
    assert_eq!(route("https://127.0.0.1", Some(OWN_PROXY), &[]), OWN_PROXY);
}

#[test]
fn loopback_and_listed_servers_bypass_the_proxy() {
    for (server, exceptions, expected) in [
        ("localhost", "", DIRECT),
        ("127.0.0.1", "", DIRECT),
        ("[::1]", "", DIRECT),
        ("corp.test", "", PROXY),
        ("corp.test", "other, *", DIRECT),
        ("corp.test", ".corp.test", DIRECT),
        ("api.corp.test", "*.corp.test", DIRECT),
        ("API.corp.test", "api.CORP.test", DIRECT),
        ("notcorp.test", "corp.test", PROXY),
        ("api.corp.test", "corp.test:443", DIRECT),
        ("api.corp.test:6443", "corp.test:443", PROXY),
        ("192.0.2.130", "192.0.2.130", DIRECT),
        ("192.0.2.130:6443", "192.0.2.130:6443", DIRECT),
        ("192.0.2.130", "192.0.2.128/25", DIRECT),
        ("192.0.2.127", "192.0.2.128/25", PROXY),
        ("192.0.2.130", "192.0.2.130/33,::/0", PROXY),
        ("[2001:db8::1]", "2001:db8:0::1", DIRECT),
        ("[2001:db8::1]", "[2001:db8::1]:443", DIRECT),
        ("[2001:db8::1]", "2001:db8::/32", DIRECT),
        ("[2001:db8::1]", "2001:db8:1::/48", PROXY),
    ] {
        let route = route_with_exceptions(&format!("https://{server}"), exceptions);
        assert_eq!(route, expected, "{server} with NO_PROXY={exceptions}");
    }
}

#[test]
fn empty_settings_count_as_absent() {
    let lower = [("HTTPS_PROXY", ""), ("https_proxy", PROXY), ("NO_PROXY", "")];
    assert_eq!(route(SERVER, Some(""), &lower), PROXY);
    let exempt = [&lower[..], &[("no_proxy", "corp.test")]].concat();
    assert_eq!(route(SERVER, None, &exempt), DIRECT);
    assert_eq!(route(SERVER, Some(""), &exempt), DIRECT);
    assert_eq!(route(SERVER, None, &[("HTTPS_PROXY", "")]), DIRECT);
}

#[test]
fn the_variable_needs_no_scheme() {
    assert_eq!(route(SERVER, None, &[("HTTPS_PROXY", "proxy.test:3128")]), PROXY);
}

#[test]
fn a_malformed_proxy_is_named_without_its_password_unless_it_is_unused() {
    let malformed = "http://user:s3cret s3cret@proxy.test";
    assert!(route(SERVER, Some(malformed), &[]).contains("`proxy-url` is not a URL"));
    let variables = [("HTTPS_PROXY", malformed)];
    assert!(route(SERVER, None, &variables).contains("`HTTPS_PROXY` is not a URL"));
    assert_eq!(route("https://localhost", None, &variables), DIRECT);
}

#[tokio::test]
async fn a_proxy_that_rejects_the_password_is_blamed() {
    let proxy = Relay::new(|_| Some(Message::response(407, "")));
    let proxy_url = proxy.url().replace("//", "//user:s3cret@");
    let closed = Port::reserve();
    let server = format!("https://127.0.0.1:{}", closed.number());
    let home = directory();
    let file = write_kubeconfig(home.path(), &server, Some(&proxy_url));

    let config = KubernetesConfig::new().kubeconfig(file);
    let error = KubernetesProvider::connect(config).await.unwrap_err();
    assert!(error.to_string().contains("the proxy requires a valid user"), "{error:#}");
    assert!(!format!("{error:#} {error:?}").contains("s3cret"), "{error:?}");
}
