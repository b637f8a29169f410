//! Google Cloud Storage, whose conditional writes name an object's generation.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use lock_cloud::{Http, Settings};
use lock_core::backend::ProviderUrl;
use lock_core::connection::CredentialSource;
use lock_core::{Error, Result};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder, GoogleConfigKey};

use super::tokens::{self, Token, Tokens};
use super::{Cloud, Dialect, Opened, Options, no_retries, variable, variables};
use crate::config::ObjectStoreConfig;
use crate::transport::Transport;

const SERVER: &str = "https://storage.googleapis.com";

static DIALECT: Dialect = Dialect {
    name: "gcs",
    bucket: "bucket",
    version: "x-goog-generation",
    marker: "x-goog-meta-leaseholdkeep",
    to_read: "`storage.objects.get`, and `storage.objects.list` to see that an object is absent",
    to_write: "`storage.objects.create`, and `storage.objects.delete` to replace an object",
    to_list: "`storage.objects.list`",
};

struct Gcs {
    source: Option<CredentialSource>,
}

pub(super) fn parse(url: &ProviderUrl) -> Result<(Cloud, Settings)> {
    let (settings, _) = Settings::parse(url, &[])?;
    if url.username().is_some() || url.password().is_some() {
        return Err(Error::misconfigured(
            "`gs://` takes no login; set `GOOGLE_APPLICATION_CREDENTIALS` instead",
        ));
    }
    Ok((Arc::new(Gcs { source: tokens::callback(url) }), settings))
}

/// Reads the variables as the library does, except for empty credentials and a `SERVICE_ACCOUNT`
/// that names no file. Deployments often use that for the name of an account.
fn from_environment() -> GoogleCloudStorageBuilder {
    let mut builder = GoogleCloudStorageBuilder::new();
    let is_file = |path: &String| Path::new(path).metadata().is_ok_and(|found| !found.is_dir());
    if let Some(path) = variable("SERVICE_ACCOUNT").filter(is_file) {
        builder = builder.with_service_account_path(path);
    }
    for (name, value) in variables("GOOGLE_") {
        if let Ok(key) = name.parse()
            && !(value.is_empty() && is_credential(key))
        {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Returns whether a setting is a secret or names one. Compose and CI leave a missing one empty.
fn is_credential(key: GoogleConfigKey) -> bool {
    use GoogleConfigKey::{ApplicationCredentials, BearerToken, ServiceAccount, ServiceAccountKey};
    matches!(key, ApplicationCredentials | BearerToken | ServiceAccount | ServiceAccountKey)
}

/// Obeying this variable would move the locks of a client that has it set for other data.
fn warn_of_ignored_emulator(endpoint: Option<&str>) {
    let Some(emulator) = variable("STORAGE_EMULATOR_HOST") else { return };
    if !endpoint.is_some_and(|endpoint| endpoint.ends_with(emulator.trim_end_matches('/'))) {
        tracing::warn!(
            "`STORAGE_EMULATOR_HOST` is ignored; to use an emulator, add `endpoint` to the URL"
        );
    }
}

impl Token for GcpCredential {
    fn from_bearer(bearer: String) -> Self {
        Self { bearer }
    }

    fn bearer(&self) -> Option<&str> {
        Some(&self.bearer)
    }
}

#[async_trait]
impl Options for Gcs {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn write_interval(&self, _: Option<&str>) -> Duration {
        Duration::from_secs(1)
    }

    async fn open(&self, config: &ObjectStoreConfig) -> Result<Opened> {
        let settings = &config.settings;
        let environment = from_environment().with_bucket_name(&config.bucket);
        let endpoint = settings.endpoint.as_ref().map(|url| url.trim_end_matches('/').to_owned());
        // The variable often names an AI gateway, which must not get the machine's token.
        let base_url = environment.get_config_value(&GoogleConfigKey::BaseUrl);
        if endpoint.is_none() && base_url.is_some_and(|url| !url.is_empty()) {
            return Err(Error::misconfigured(format!(
                "`GOOGLE_BASE_URL` is set, but may be meant for another service; unset it, or add \
                 `endpoint={SERVER}` to the URL, or the address of the server that has the locks"
            )));
        }
        settings.check_endpoint(endpoint.as_deref())?;
        warn_of_ignored_emulator(endpoint.as_deref());

        // The library's error can quote a private key that was put where a path belongs.
        let unusable = |_| {
            Error::misconfigured(
                "unusable Google credentials; `GOOGLE_APPLICATION_CREDENTIALS`, \
                 `GOOGLE_SERVICE_ACCOUNT` or `SERVICE_ACCOUNT` must name the JSON file of a service \
                 account or a user. For others, use a `CredentialSource`",
            )
        };

        let tokens = match self.source.clone() {
            Some(source) => Tokens::from_callback(&config.bucket, source)?,
            None => {
                // The library has one setting for retries, so the logins get a client of their own.
                let (transport, retries) = tokens::for_logins(config)?;
                let logins = environment.with_http_connector(transport).with_retry(retries);
                let advice = "failed to get Google credentials; set \
                              `GOOGLE_APPLICATION_CREDENTIALS`, or run `gcloud auth \
                              application-default login`";
                let build_source = move || {
                    let client = logins.clone().build().map_err(unusable)?;
                    Ok(Arc::clone(client.credentials()))
                };
                Tokens::new(build_source, advice)?
            }
        };

        let reject = tokens.rejecter();
        let http = Http::new(settings.ca.as_deref(), settings.connect_timeout)?;
        let store = GoogleCloudStorageBuilder::new()
            .with_bucket_name(&config.bucket)
            .with_base_url(endpoint.as_deref().unwrap_or(SERVER))
            .with_credentials(tokens)
            .with_http_connector(Transport(http))
            .with_retry(no_retries())
            .build()
            .map_err(unusable)?;
        Ok(Opened { store: Box::new(store), reject, endpoint, account: String::new() })
    }
}
