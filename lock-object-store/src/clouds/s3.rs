//! Amazon S3, and the servers that imitate it.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use aws_credential_types::provider::{ProvideCredentials as _, SharedCredentialsProvider};
use lock_cloud::aws::{self, Account};
use lock_cloud::{Keys, Settings};
use lock_core::backend::ProviderUrl;
use lock_core::{Error, Result};
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AwsCredential};

use super::{Cloud, Dialect, Opened, Options, authority, check_header, no_retries, variable, wrap};
use crate::config::ObjectStoreConfig;
use crate::transport::Transport;

static DIALECT: Dialect = Dialect {
    name: "s3",
    bucket: "bucket",
    version: "etag",
    marker: "x-amz-meta-leaseholdkeep",
    to_read: "`s3:GetObject`, and `s3:ListBucket` to see that an object is absent; with SSE-KMS, \
              also `kms:Decrypt`",
    to_write: "`s3:PutObject`; with SSE-KMS, also `kms:GenerateDataKey`; if a policy demands an \
               encryption header, set `AWS_SERVER_SIDE_ENCRYPTION`",
    to_list: "`s3:ListBucket`",
};

/// A request, with the wait before its write, must fit into the request timeout.
const MAX_WRITE_INTERVAL: Duration = Duration::from_secs(2);

const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";

struct S3 {
    account: Account,
    path_style: Option<bool>,
    write_interval: Option<Duration>,
}

pub(super) fn parse(url: &ProviderUrl) -> Result<(Cloud, Settings)> {
    let known = ["region", "profile", "path_style", "write_interval"];
    let (settings, options) = Settings::parse(url, &known)?;
    let s3 = S3 {
        account: Account::parse(url, &options)?,
        path_style: options.switch("path_style")?,
        write_interval: options.duration("write_interval")?,
    };
    if s3.write_interval.is_some_and(|interval| interval > MAX_WRITE_INTERVAL) {
        return Err(Error::misconfigured("`write_interval` is out of range; use `0s` to `2s`"));
    }
    Ok((Arc::new(s3), settings))
}

/// Rejects what is not one ordinary bucket in one region.
fn check_place(bucket: &str, endpoint: Option<&str>) -> Result<()> {
    let host = endpoint.map(authority).unwrap_or_default();
    if bucket.ends_with(".mrap") || host.contains(".s3-global.") {
        return Err(Error::misconfigured(
            "a Multi-Region Access Point leads to several buckets, and each could grant the same \
             lock; name one bucket",
        ));
    }
    if bucket.ends_with("--x-s3") {
        let message = "directory buckets are not supported; use a general-purpose bucket";
        return Err(Error::misconfigured(message));
    }
    Ok(())
}

#[async_trait]
impl Options for S3 {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    fn check(&self, config: &ObjectStoreConfig) -> Result<()> {
        self.account.check()?;
        check_place(&config.bucket, config.settings.endpoint.as_deref())
    }

    fn write_interval(&self, endpoint: Option<&str>) -> Duration {
        let is_r2 = endpoint.is_some_and(|it| authority(it).ends_with(".r2.cloudflarestorage.com"));
        self.write_interval.unwrap_or(Duration::from_secs(is_r2.into()))
    }

    async fn open(&self, config: &ObjectStoreConfig) -> Result<Opened> {
        let bucket = &config.bucket;
        let (sdk, http) = self.account.load("S3", &config.settings).await?;
        let region = sdk.region().map_or("", AsRef::as_ref);
        let endpoint = sdk.endpoint_url().map(|url| url.trim_end_matches('/').to_owned());
        check_place(bucket, endpoint.as_deref())?;

        let host = endpoint.as_deref().map(authority).unwrap_or_default();
        if host.starts_with(&format!("{bucket}.")) && self.path_style != Some(true) {
            return Err(Error::misconfigured(
                "the endpoint's host starts with the bucket's name; remove that, or set \
                 `path_style=on` if it is the name of the whole server",
            ));
        }

        let variant = Variant {
            is_fips: sdk.use_fips().unwrap_or(false),
            is_dual_stack: sdk.use_dual_stack().unwrap_or(false),
        };
        let server = endpoint.clone().unwrap_or_else(|| aws_server(region, variant));

        // AWS's certificates do not cover a bucket with a dot in its name.
        let is_path_style = self.path_style.unwrap_or(endpoint.is_some() || bucket.contains('.'));
        let address = match is_path_style {
            true => server,
            false => server.replacen("://", &format!("://{bucket}."), 1),
        };
        config.settings.check_endpoint(Some(&address)).map_err(|_| {
            Error::misconfigured("the bucket does not fit into a host name; set `path_style=on`")
        })?;

        let source = sdk.credentials_provider();
        let source = source.ok_or_else(|| Error::misconfigured("found no AWS credentials"))?;
        let keys = aws::keys();
        let store = with_encryption(AmazonS3Builder::new())
            .with_bucket_name(bucket)
            .with_region(region)
            .with_endpoint(address)
            .with_virtual_hosted_style_request(!is_path_style)
            .with_credentials(Arc::new(Login { keys: keys.clone(), source }))
            .with_http_connector(Transport(http))
            .with_retry(no_retries())
            .build()
            .map_err(|cause| Error::misconfigured("invalid settings for S3").with_source(cause))?;

        let reject = Box::new(move |sent| {
            keys.reject(sent);
        });
        Ok(Opened { store: Box::new(store), reject, endpoint, account: String::new() })
    }
}

/// Applies the variables that ask S3 to encrypt an object, which some policies demand.
///
/// A customer's own key is left out, because clients without it could not read the locks.
fn with_encryption(mut builder: AmazonS3Builder) -> AmazonS3Builder {
    let Some(kind) = variable(ENCRYPTION) else { return builder };
    let names = match &*kind {
        "AES256" => &[ENCRYPTION][..],
        "aws:kms" | "aws:kms:dsse" => {
            &[ENCRYPTION, "AWS_SSE_KMS_KEY_ID", "AWS_SSE_BUCKET_KEY_ENABLED"]
        }
        _ => {
            tracing::warn!(
                "ignoring `{ENCRYPTION}`; expected `AES256`, `aws:kms` or `aws:kms:dsse`"
            );
            &[]
        }
    };

    for name in names {
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(name)) {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Which of a region's S3 endpoints to use.
#[derive(Clone, Copy)]
struct Variant {
    is_fips: bool,
    is_dual_stack: bool,
}

fn aws_server(region: &str, variant: Variant) -> String {
    let fips = if variant.is_fips { "-fips" } else { "" };
    let dual_stack = if variant.is_dual_stack { ".dualstack" } else { "" };
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("https://s3{fips}{dual_stack}.{region}.{domain}")
}

/// Supplies the SDK's credentials, since `object_store` knows neither profiles nor SSO.
#[derive(Debug)]
struct Login {
    keys: Keys<Arc<AwsCredential>>,
    source: SharedCredentialsProvider,
}

#[async_trait]
impl CredentialProvider for Login {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let load = || {
            let source = self.source.clone();
            async move {
                let keys = source.provide_credentials().await?;
                check_header(keys.access_key_id())?;
                keys.session_token().map_or(Ok(()), check_header)?;

                let credential = AwsCredential {
                    key_id: keys.access_key_id().to_owned(),
                    secret_key: keys.secret_access_key().to_owned(),
                    token: keys.session_token().map(str::to_owned),
                };
                Ok((Arc::new(credential), keys.expiry()))
            }
        };
        self.keys.get(load).await.map_err(wrap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_the_addresses_of_aws_and_the_pace_of_r2() {
        let plain = Variant { is_fips: false, is_dual_stack: false };
        assert_eq!(aws_server("eu-west-1", plain), "https://s3.eu-west-1.amazonaws.com");
        assert_eq!(aws_server("cn-north-1", plain), "https://s3.cn-north-1.amazonaws.com.cn");
        let both = Variant { is_fips: true, is_dual_stack: true };
        let expected = "https://s3-fips.dualstack.us-east-2.amazonaws.com";
        assert_eq!(aws_server("us-east-2", both), expected);

        let (s3, _) = parse(&ProviderUrl::parse("s3://bucket").unwrap()).unwrap();
        let seconds = |endpoint| s3.write_interval(endpoint).as_secs();
        assert_eq!(seconds(Some("https://1234.EU.r2.cloudflarestorage.com/")), 1);
        assert_eq!(seconds(Some("https://example.com/.r2.cloudflarestorage.com")), 0);
        assert_eq!(seconds(None), 0);
    }
}
