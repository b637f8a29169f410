//! Finds the cluster and its credentials as `kubectl` does. All of this may block.

use std::io::ErrorKind::NotFound;
use std::path::{Path, PathBuf};

use kube::Config;
use kube::config::{Cluster, Context, ExecAuthCluster, Kubeconfig, KubeconfigError};
use lock_core::__transport::tls;
use lock_core::{Error, Result};

use crate::config::KubernetesConfig;
use crate::{error, proxy};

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
        from_kubeconfig(&file)?
    };

    trim_token_file(&mut config);
    // A retried write that had landed would look like someone else's.
    config.default_retry = false;
    Ok(config)
}

/// Returns the configuration of the file's current context.
///
/// The client library's own conversion also chooses a proxy, and cannot be kept from doing so. Its
/// versions disagree with each other and with `kubectl`, and one fails on a stray comma in
/// `NO_PROXY`.
fn from_kubeconfig(file: &Kubeconfig) -> Result<Config> {
    let (context, cluster) = current_context(file).map_err(error::kubeconfig)?;
    let server = cluster.server.as_deref().ok_or(KubeconfigError::MissingClusterUrl);
    let server = server.and_then(|url| url.parse().map_err(KubeconfigError::ParseClusterUrl));
    // This reads the certificate authority, which may be in a file of its own.
    let loaded = ExecAuthCluster::try_from(cluster).map_err(error::kubeconfig)?;

    let mut config = Config::new(server.map_err(error::kubeconfig)?);
    config.proxy_url = proxy::choose(&config.cluster_url, cluster.proxy_url.as_deref())?;
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or_default();
    config.disable_compression = cluster.disable_compression.unwrap_or_default();
    config.tls_server_name.clone_from(&cluster.tls_server_name);
    if let Some(namespace) = &context.namespace {
        config.default_namespace.clone_from(namespace);
    }
    config.root_cert = loaded.certificate_authority_data.as_deref().map(roots).transpose()?;

    // As for `kubectl`, a user who is not in the file has no credentials.
    let user = file.auth_infos.iter().find(|one| Some(&one.name) == context.user.as_ref());
    config.auth_info = user.and_then(|one| one.auth_info.clone()).unwrap_or_default();
    if let Some(plugin) = config.auth_info.exec.as_mut().filter(|it| it.provide_cluster_info) {
        plugin.cluster = Some(loaded);
    }
    Ok(config)
}

fn current_context(file: &Kubeconfig) -> Result<(&Context, &Cluster), KubeconfigError> {
    let name = file.current_context.as_ref().ok_or(KubeconfigError::CurrentContextNotSet)?;
    let context = file.contexts.iter().find(|one| one.name == *name);
    let context = context.and_then(|one| one.context.as_ref());
    let context = context.ok_or_else(|| KubeconfigError::LoadContext(name.clone()))?;

    let name = &context.cluster;
    let cluster = file.clusters.iter().find(|one| one.name == *name);
    let cluster = cluster.and_then(|one| one.cluster.as_ref());
    let cluster = cluster.ok_or_else(|| KubeconfigError::LoadClusterOfContext(name.clone()))?;
    Ok((context, cluster))
}

/// Returns the certificates of an authority. If there are none, no server is trusted.
///
/// Like the client library, this accepts a certificate that is indented or on one line. Our parser
/// finds only the markers that have a line of their own.
fn roots(pem: &[u8]) -> Result<Vec<Vec<u8>>> {
    let pem = String::from_utf8_lossy(pem);
    let lines = pem.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    let mut pem = Vec::from_iter(lines).join("\n");
    for marker in ["-----BEGIN CERTIFICATE-----", "-----END CERTIFICATE-----"] {
        pem = pem.replace(marker, &format!("\n{marker}\n"));
    }

    let certificates = tls::certificates("certificate-authority", pem.as_bytes())?;
    Ok(certificates.iter().map(|certificate| certificate.to_vec()).collect())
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
    fn certificates_are_found_whatever_their_layout() {
        let pem = std::fs::read_to_string(lock_harness::ca()).unwrap();
        let certificate = roots(pem.as_bytes()).unwrap().remove(0);
        let prefixed = |prefix| String::from_iter(pem.lines().map(|it| format!("{prefix}{it}\n")));

        for (text, count) in [
            (prefixed("    "), 1),
            (prefixed("\t"), 1),
            (pem.replace('\n', " "), 1),
            (pem.replace('\n', "").repeat(2), 2),
            (pem.replace('\n', "\r\n") + &prefixed(" "), 2),
            (format!("\u{feff}{pem}"), 1),
            (prefixed("# ") + &pem, 1),
            ("no certificate".to_owned(), 0),
        ] {
            assert_eq!(roots(text.as_bytes()).unwrap(), vec![certificate.clone(); count], "{text}");
        }
    }

    /// A setting that a new version of the library takes from the file would be missing from ours.
    #[test]
    fn everything_but_the_proxy_is_converted_as_the_library_would() {
        let ca = lock_harness::ca();
        let complete = format!(
            "current-context: here
contexts: [{{name: other}}, {{name: here, context: {{cluster: c, user: u, namespace: n}}}}]
clusters:
- name: c
  cluster: {{server: 'https://127.0.0.1:1/path', certificate-authority: '{}', tls-server-name: api,
            disable-compression: true, insecure-skip-tls-verify: true}}
users: [{{name: u, user: {{as: admin, exec: {{command: login, provideClusterInfo: true}}}}}}]",
            ca.display()
        );
        let comparable = |mut config: Config| {
            config.proxy_url = None;
            format!("{config:?}")
        };

        for (old, new) in [
            ("", ""),
            ("true", "false"),
            (", user: u, namespace: n", ""),
            ("user: u,", "user: gone,"),
            ("certificate-authority:", "unknown:"),
            ("certificate-authority:", "certificate-authority-data: eA==, unknown:"),
            ("certificate-authority: '", "certificate-authority: '/gone"),
            ("current-context: here", ""),
            ("current-context: here", "current-context: other"),
            ("cluster: c,", "cluster: gone,"),
            ("server: 'https", "unknown: 'https"),
            ("/path", "/a path"),
        ] {
            let file = Kubeconfig::from_yaml(&complete.replace(old, new)).unwrap();
            let ours = from_kubeconfig(&file).map(comparable);
            let theirs = Config::try_from(file).map(comparable).map_err(error::kubeconfig);
            let [ours, theirs] = [ours, theirs].map(|it| it.map_err(|error| error.to_string()));
            assert_eq!(ours, theirs, "`{old}` replaced by `{new}`");
        }
    }
}
