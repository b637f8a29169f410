//! A provider's cluster and its current credentials, from which clients are built.

use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::AuthInfo;
use kube::{Client, Config};
use lock_core::__private::locked;
use lock_core::__tls as tls;
use lock_core::Result;

use crate::config::KubernetesConfig;
use crate::error;
use crate::kubeconfig::load;
use crate::kubeconfig::token_file::TokenFile;
use crate::kubeconfig::user::{load_secrets, plugin_of};
use crate::plugin::{Issued, Plugin};

/// The cluster that a provider connected to.
pub(crate) struct Cluster {
    source: KubernetesConfig,
    latest: Mutex<Config>,
    /// The user of the latest client, on whichever runtime. It stands in if its files have gone.
    usable: Mutex<Option<User>>,
    pub(crate) plugin: Plugin,
}

/// A user whose files have been read.
#[derive(Clone)]
struct User {
    secrets: AuthInfo,
    token_file: Option<Arc<TokenFile>>,
}

impl Cluster {
    /// Finds the cluster, which may block.
    pub(crate) fn find(mut source: KubernetesConfig) -> Result<Self> {
        let latest = Mutex::new(load(&mut source)?);
        Ok(Self { source, latest, usable: Mutex::default(), plugin: Plugin::default() })
    }

    pub(crate) fn config(&self) -> Config {
        locked(&self.latest).clone()
    }

    /// Returns the credentials from the kubeconfig's plugin, if it has one that is in use.
    pub(crate) async fn issued(&self) -> Result<Option<Arc<Issued>>> {
        let command = plugin_of(&locked(&self.latest).auth_info).cloned();
        match command.filter(|_| self.source.credentials.is_none()) {
            Some(command) => self.plugin.credentials(command).await.map(Some),
            None => Ok(None),
        }
    }

    /// Rereads the kubeconfig, which may block.
    pub(crate) fn reload(&self) {
        // An edit must not move a running provider to another cluster.
        if let Ok(fresh) = load(&mut self.source.clone())
            && let mut latest = locked(&self.latest)
            && fresh.cluster_url == latest.cluster_url
        {
            *latest = fresh;
        }
    }

    /// Builds a client, which may block. `token` replaces the kubeconfig's credentials. The token of
    /// a plugin or of the returned file is left for each request to add.
    pub(crate) fn client(
        &self,
        token: Option<&str>,
        issued: Option<&Issued>,
    ) -> Result<(Client, Option<Arc<TokenFile>>)> {
        let mut config = self.config();
        let user = &mut config.auth_info;

        if let Some(token) = token {
            user.auth_provider = None;
            user.username = None;
            user.password = None;
            user.token_file = None;
            // The server would prefer a certificate to the token.
            user.client_certificate = None;
            user.client_certificate_data = None;
            user.client_key = None;
            user.client_key_data = None;
            user.token = Some(token.into());
        }

        if let Some((certificate, key)) = issued.and_then(|issued| issued.certificate.as_ref()) {
            user.client_certificate_data = Some(STANDARD.encode(certificate));
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
        // The plugin runs separately, so the client library must not run it too.
        user.exec = None;

        // As for `kubectl`, a token that was once read from the file outranks the kubeconfig's.
        let previous = locked(&self.usable).clone().filter(|_| token.is_none());
        if let Some(file) = previous.as_ref().and_then(|user| user.token_file.as_ref())
            && user.token_file.as_ref() == Some(&file.path)
        {
            user.token = None;
        }

        let fresh = load_secrets(user).and_then(|file| self.build(config, file.map(Arc::new)));
        fresh.or_else(|error| {
            let Some(User { secrets, token_file }) = previous else { return Err(error) };
            tracing::warn!(%error, "keeping the previous credentials");
            let mut config = self.config();
            config.auth_info = secrets;
            self.build(config, token_file)
        })
    }

    fn build(
        &self,
        mut config: Config,
        token_file: Option<Arc<TokenFile>>,
    ) -> Result<(Client, Option<Arc<TokenFile>>)> {
        tls::install_provider().ok_or_else(lock_core::connection::no_crypto_provider)?;
        // In a pod, the authority's file may have gone too. Its contents have been read before.
        config.root_cert_file.take_if(|file| !file.exists());

        let secrets = config.auth_info.clone();
        let client = Client::try_from(config).map_err(error::building)?;
        *locked(&self.usable) = Some(User { secrets, token_file: token_file.clone() });
        Ok((client, token_file))
    }
}
