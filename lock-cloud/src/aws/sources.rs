//! Chooses the source of credentials where the SDK's own chain would choose the wrong one.

use std::env;

use aws_config::ecs::EcsCredentialsProvider;
use aws_config::environment::EnvironmentVariableCredentialsProvider;
use aws_config::imds::credentials::ImdsCredentialsProvider;
use aws_config::meta::credentials::CredentialsProviderChain;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_config::web_identity_token::WebIdentityTokenCredentialsProvider;
use aws_types::os_shim_internal::{Env, Fs};

const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const CONTAINER_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

/// Returns a variable, unless it is empty.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn is_empty(name: &str) -> bool {
    env::var_os(name).is_some_and(|value| value.is_empty())
}

/// Returns whether `~/.aws/credentials` is hidden. People empty its variable for that purpose, so
/// reading the file anyway could switch to another account.
pub(super) fn hides_credentials_file() -> bool {
    is_empty("AWS_SHARED_CREDENTIALS_FILE")
}

/// Returns whether an identity is configured that the SDK would silently skip if it were broken: a
/// missing profile, a role whose source profile may be missing, or a token without a role.
pub(super) async fn could_fall_back(profile: &str) -> bool {
    let files = Default::default();
    let all = aws_config::profile::load(&Fs::real(), &Env::real(), &files, None).await;
    let is_at_risk = match all.as_ref().ok().and_then(|all| all.get_profile(profile)) {
        Some(found) => found.get("role_arn").is_some(),
        None => profile != "default",
    };
    let lacks_role = variable(WEB_TOKEN_FILE).is_some() && variable("AWS_ROLE_ARN").is_none();
    (is_at_risk || lacks_role) && variable("AWS_ACCESS_KEY_ID").is_none()
}

/// Returns the credentials of one profile.
pub(super) fn profile(config: &ProviderConfig, name: &str) -> ProfileFileCredentialsProvider {
    ProfileFileCredentialsProvider::builder().configure(config).profile_name(name).build()
}

/// Returns whether the SDK's chain would take an empty variable for the name of a token file.
/// Compose and CI leave a missing secret empty.
pub(super) fn has_empty_path() -> bool {
    [WEB_TOKEN_FILE, CONTAINER_TOKEN_FILE].into_iter().any(is_empty)
}

/// Returns the SDK's sources in its order, without those that only an empty variable selects.
pub(super) fn chain(config: &ProviderConfig, profile_name: &str) -> CredentialsProviderChain {
    let keys = EnvironmentVariableCredentialsProvider::new();
    let mut chain = CredentialsProviderChain::first_try("Environment", keys)
        .or_else("Profile", profile(config, profile_name));

    if variable(WEB_TOKEN_FILE).is_some() {
        let source = WebIdentityTokenCredentialsProvider::builder().configure(config);
        chain = chain.or_else("WebIdentityToken", source.build());
    }

    // The SDK reads the container's token file before it looks for an agent.
    let agents = ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    if agents.into_iter().any(|name| env::var_os(name).is_some()) {
        let source = EcsCredentialsProvider::builder().configure(config);
        chain = chain.or_else("EcsContainer", source.build());
    }

    let source = ImdsCredentialsProvider::builder().configure(config);
    chain.or_else("Ec2InstanceMetadata", source.build())
}
