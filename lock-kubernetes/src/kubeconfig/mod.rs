//! Finds the cluster and its credentials as `kubectl` does. All of this may block.

mod files;
pub(crate) mod token_file;
pub(crate) mod user;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::Config;
use kube::config::{Cluster, Context, ExecAuthCluster, Kubeconfig, KubeconfigError};
use lock_core::__tls::pem::Sections;
use lock_core::{Error, Result};

use self::files::{is_missing, read_all, read_default, read_file, read_pem};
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
    let mut config = Config::new(server.map_err(error::kubeconfig)?);
    let is_plain = match config.cluster_url.scheme_str() {
        Some("http") => true,
        Some("https") => false,
        _ => {
            return Err(Error::misconfigured(
                "unusable kubeconfig: the cluster's `server` must start with `https://`, or with \
                 `http://` for `kubectl proxy`",
            ));
        }
    };

    config.proxy_url = proxy::choose(&config.cluster_url, cluster.proxy_url.as_deref())?;
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or_default();
    config.disable_compression = cluster.disable_compression.unwrap_or_default();
    config.tls_server_name = given(cluster.tls_server_name.as_deref()).map(str::to_owned);
    if let Some(namespace) = given(context.namespace.as_deref()) {
        namespace.clone_into(&mut config.default_namespace);
    }

    let authority = read_pem(
        "certificate-authority",
        cluster.certificate_authority_data.as_deref(),
        cluster.certificate_authority.as_deref(),
    )?;
    if let Some((name, text)) = &authority {
        let roots = match Sections::certificates(name, text) {
            Err(_) if is_plain || config.accept_invalid_certs => Vec::new(),
            roots => roots?.into_certificates(),
        };
        config.root_cert = Some(roots.iter().map(|root| root.to_vec()).collect());
    }

    // As for `kubectl`, a user who is not in the file has no credentials.
    let user = file.auth_infos.iter().find(|one| Some(&one.name) == context.user.as_ref());
    config.auth_info = user.and_then(|one| one.auth_info.clone()).unwrap_or_default();
    if is_plain {
        user::drop_password(&mut config.auth_info);
    }
    user::unset_empty_fields(&mut config.auth_info);

    if let Some(plugin) = config.auth_info.exec.as_mut().filter(|it| it.provide_cluster_info) {
        let mut cluster = cluster.clone();
        cluster.certificate_authority = None;
        cluster.certificate_authority_data = authority.map(|(_, text)| STANDARD.encode(text));
        plugin.cluster = Some(ExecAuthCluster::try_from(&cluster).map_err(error::kubeconfig)?);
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

/// Returns a field's value. As for `kubectl`, an empty one counts as unset.
fn given(field: Option<&str>) -> Option<&str> {
    field.filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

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
