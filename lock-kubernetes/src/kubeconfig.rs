//! Finds the cluster and its credentials as `kubectl` does. All of this may block.

use std::io::ErrorKind::NotFound;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kube::Config;
use kube::config::{Kubeconfig, KubeconfigError};
use lock_core::{Error, Result};

use crate::config::KubernetesConfig;
use crate::error;

/// Loads the configuration, and pins the context so that `kubectl config use-context` has no
/// effect.
pub(crate) fn load(source: &mut KubernetesConfig) -> Result<Config> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let listed: Vec<_> =
        std::env::split_paths(&listed).filter(|path| !path.as_os_str().is_empty()).collect();
    let read = match &source.kubeconfig {
        Some(path) => read_file(path),
        None if listed.is_empty() => read_default(),
        None => read_all(&listed),
    };
    let is_absent = match &read {
        Ok(file) => file.clusters.is_empty() && file.contexts.is_empty(),
        Err(error) => listed.is_empty() && is_missing(error),
    };

    // A broken kubeconfig is an error, because the pod's own cluster may be another one.
    let use_pod = is_absent && source.context.is_none() && source.kubeconfig.is_none();
    let mut config = if use_pod {
        Config::incluster().map_err(|cause| {
            let message = "no Kubernetes credentials; run in a pod with a service account token, \
                           or set `KUBECONFIG` or the option `kubeconfig`";
            Error::misconfigured(message).with_source(cause)
        })?
    } else {
        let mut file = read.map_err(error::kubeconfig)?;
        file.current_context = source.context.clone().or(file.current_context);
        source.context.clone_from(&file.current_context);
        from_kubeconfig(file)?
    };

    trim_token_file(&mut config);
    // A retried write that had landed would look like someone else's.
    config.default_retry = false;
    Ok(config)
}

/// Returns the configuration of the file's current context.
fn from_kubeconfig(file: Kubeconfig) -> Result<Config> {
    let context = file.contexts.iter().find(|one| Some(&one.name) == file.current_context.as_ref());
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
    Ok(config)
}

/// Uses the trimmed contents of the token file, if it has surrounding whitespace.
///
/// The client library would put a trailing line break into the header. After a rejection, the
/// file is read again.
fn trim_token_file(config: &mut Config) {
    let user = &mut config.auth_info;
    let text = user.token_file.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
    if let Some(text) = text.filter(|text| text.trim() != text && user.token.is_none()) {
        user.token = Some(text.trim().to_owned().into());
    }
}

fn read_default() -> Result<Kubeconfig, KubeconfigError> {
    read_file(&std::env::home_dir().ok_or(KubeconfigError::FindPath)?.join(".kube").join("config"))
}

/// Merges files, of which at least one must exist.
fn read_all(paths: &[PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
    let (missing, found): (Vec<_>, Vec<_>) = paths
        .iter()
        .map(|path| read_file(path))
        .partition(|read| read.as_ref().is_err_and(is_missing));
    let files = if found.is_empty() { missing } else { found };
    files.into_iter().try_fold(Kubeconfig::default(), |merged, file| merged.merge(file?))
}

fn is_missing(error: &KubeconfigError) -> bool {
    match error {
        KubeconfigError::ReadConfig(error, _) => error.kind() == NotFound,
        other => matches!(other, KubeconfigError::FindPath),
    }
}

/// Reads one file. A plugin's relative path starts at the file's directory, if it exists there.
fn read_file(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let mut file = Kubeconfig::read_from(path)?;
    let plugins =
        file.auth_infos.iter_mut().filter_map(|one| one.auth_info.as_mut()?.exec.as_mut());
    for command in plugins.filter_map(|plugin| plugin.command.as_mut()) {
        let beside = path.with_file_name("").join(&*command);
        if command.contains(std::path::is_separator) && beside.exists() {
            *command = beside.to_string_lossy().into_owned();
        }
    }
    Ok(file)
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
    fn missing_files_are_skipped_unless_there_is_no_other() {
        let directory = lock_harness::directory();
        let [present, missing] = ["present", "missing"].map(|name| directory.path().join(name));
        std::fs::write(&present, "current-context: here").unwrap();
        let merged = read_all(&[missing.clone(), present]).unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("here"));
        assert!(read_all(&[missing]).unwrap_err().to_string().contains("missing"));
    }

    #[test]
    fn loopback_and_listed_hosts_bypass_the_proxy() {
        for host in ["localhost", "127.0.0.1", "[::1]", "api.corp.example", "10.0.0.1"] {
            assert!(is_direct(host, "10.0.0.1, .corp.example"), "{host}");
        }
        assert!(is_direct("example", "*"));
        assert!(!is_direct("notcorp.example", "corp.example,") && !is_direct("example", ""));
    }
}
