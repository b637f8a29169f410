//! Finds the cluster and its credentials, and builds clients for it. All of this may block.

use std::io::ErrorKind::NotFound;
use std::net::IpAddr;
use std::sync::Mutex;

use kube::config::{Kubeconfig, KubeconfigError};
use kube::{Client, Config};
use lock_core::__private::{locked, tls};
use lock_core::{Error, Result};

use crate::config::KubernetesConfig;
use crate::error;

/// The cluster that a provider connected to.
pub(crate) struct Cluster {
    source: KubernetesConfig,
    latest: Mutex<Config>,
}

impl Cluster {
    pub(crate) fn find(mut source: KubernetesConfig) -> Result<Self> {
        Ok(Self { latest: Mutex::new(load(&mut source)?), source })
    }

    pub(crate) fn config(&self) -> Config {
        locked(&self.latest).clone()
    }

    /// Builds a client with the current credentials.
    pub(crate) fn client(&self) -> Result<Client> {
        // An edit must not move a running provider to another cluster.
        if let Ok(fresh) = load(&mut self.source.clone())
            && let mut latest = locked(&self.latest)
            && fresh.cluster_url == latest.cluster_url
        {
            *latest = fresh;
        }
        tls::install_provider().ok_or_else(lock_core::connection::no_crypto_provider)?;
        Client::try_from(self.config()).map_err(error::building)
    }
}

/// Loads the configuration, and pins the context so that `kubectl config use-context` has no effect.
fn load(source: &mut KubernetesConfig) -> Result<Config> {
    let is_chosen = source.context.is_some()
        || source.kubeconfig.is_some()
        || std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
    let read = source.kubeconfig.as_ref().map_or_else(Kubeconfig::read, Kubeconfig::read_from);
    let is_absent = match &read {
        Err(KubeconfigError::ReadConfig(error, _)) => error.kind() == NotFound,
        other => matches!(other, Err(KubeconfigError::FindPath)),
    };
    // A broken kubeconfig is an error, because the pod's own cluster may be another one.
    let mut config = if is_absent && !is_chosen {
        Config::incluster().map_err(|cause| {
            let message = "no Kubernetes credentials; run in a pod with a service account token, \
                           or set `KUBECONFIG` or the option `kubeconfig`";
            Error::misconfigured(message).with_source(cause)
        })?
    } else {
        let mut file = read.map_err(error::kubeconfig)?;
        file.current_context = source.context.clone().or(file.current_context);
        source.context.clone_from(&file.current_context);
        let context =
            file.contexts.iter().find(|one| Some(&one.name) == file.current_context.as_ref());
        let name = context.and_then(|one| one.context.as_ref()).map(|context| &context.cluster);
        let cluster = file.clusters.iter().find(|one| Some(&one.name) == name);
        let has_proxy = cluster.and_then(|one| one.cluster.as_ref()?.proxy_url.as_ref()).is_some();
        let mut config = Config::try_from(file).map_err(error::kubeconfig)?;
        // The client library honours `HTTPS_PROXY`, but none of `kubectl`'s exceptions to it.
        let exceptions = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy"));
        let host = config.cluster_url.host().unwrap_or_default();
        if !has_proxy && is_direct(host, &exceptions.unwrap_or_default()) {
            config.proxy_url = None;
        }
        config
    };
    // A retried write that had landed would look like someone else's.
    config.default_retry = false;
    Ok(config)
}

/// Returns whether a host is on loopback, or matches a name or address in a `NO_PROXY` list.
fn is_direct(host: &str, exceptions: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    let matches = |entry: &str| {
        let domain = entry.trim().trim_start_matches(['*', '.']);
        let subdomain = host.strip_suffix(domain).filter(|_| !domain.is_empty());
        entry.trim() == "*" || subdomain.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    host == "localhost"
        || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
        || exceptions.split(',').any(matches)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_and_listed_hosts_bypass_the_proxy() {
        for host in ["localhost", "127.0.0.1", "[::1]", "api.corp.example", "10.0.0.1"] {
            assert!(is_direct(host, "10.0.0.1, .corp.example"), "{host}");
        }
        assert!(is_direct("example", "*"));
        assert!(!is_direct("notcorp.example", "corp.example,") && !is_direct("example", ""));
    }
}
