//! Prepares a kubeconfig's user for the client library.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::{AuthInfo, ExecConfig};
use lock_core::__private::tidy;
use lock_core::__tls::pem::Sections;
use lock_core::Result;
use secrecy::{ExposeSecret as _, SecretString};

use super::files::read_pem;
use super::token_file::{self, TokenFile};

/// Returns a user's plugin, unless other credentials take precedence.
pub(crate) fn plugin_of(user: &AuthInfo) -> Option<&ExecConfig> {
    let has_others = user.auth_provider.is_some()
        || user.token.is_some()
        || user.token_file.is_some()
        || has_password(user);
    user.exec.as_ref().filter(|_| !has_others)
}

fn has_password(user: &AuthInfo) -> bool {
    user.username.is_some() && user.password.is_some()
}

fn is_empty(secret: &SecretString) -> bool {
    secret.expose_secret().is_empty()
}

/// Drops a password or an empty token, for a server such as `kubectl proxy` that has no TLS.
///
/// `kubectl` sends no credentials there, so those of a lower precedence must not take their place.
pub(super) fn drop_password(user: &mut AuthInfo) {
    if has_password(user) || user.token.as_ref().is_some_and(is_empty) {
        user.username = None;
        user.password = None;
        user.token = None;
        user.token_file = None;
        user.exec = None;
    }
}

/// Unsets the fields that are empty, as `kubectl` does.
pub(super) fn unset_empty_fields(user: &mut AuthInfo) {
    let is_plugin_hidden = plugin_of(user).is_none();
    for field in [
        &mut user.username,
        &mut user.token_file,
        &mut user.client_certificate,
        &mut user.client_certificate_data,
        &mut user.client_key,
        &mut user.impersonate,
        &mut user.impersonate_uid,
    ] {
        field.take_if(|text| text.is_empty());
    }
    for field in [&mut user.token, &mut user.client_key_data] {
        field.take_if(|secret| is_empty(secret));
    }

    // `kubectl` runs no plugin for a user who has a certificate.
    let has_certificate =
        user.client_certificate.is_some() || user.client_certificate_data.is_some();
    if is_plugin_hidden && has_certificate {
        user.exec = None;
    }
}

/// Reads the user's files, and checks what the client library would misread or panic on.
///
/// The user no longer depends on any file afterwards. If the token is in one, that is returned.
pub(crate) fn load_secrets(user: &mut AuthInfo) -> Result<Option<TokenFile>> {
    let data = user.client_certificate_data.as_deref();
    if let Some((name, text)) =
        read_pem("client-certificate", data, user.client_certificate.as_deref())?
    {
        let chain = Sections::certificates(&name, &text)?;
        user.client_certificate_data = Some(STANDARD.encode(chain.encode()));
    }

    let data = user.client_key_data.as_ref().map(SecretString::expose_secret);
    if let Some((name, text)) = read_pem("client-key", data, user.client_key.as_deref())? {
        user.client_key_data = Some(STANDARD.encode(Sections::key(&name, &text)?.encode()).into());
    }

    if user.auth_provider.is_some() || has_password(user) {
        return Ok(None);
    }
    if let Some(path) = user.token_file.take() {
        match token_file::read(&path) {
            Ok(text) => {
                user.token = None;
                return TokenFile::new(path, &text).map(Some);
            }
            Err(error) if user.token.is_none() => return Err(error),
            // As for `kubectl`, the token stands in for the file.
            Err(_) => {}
        }
    }
    if let Some(token) = user.token.as_ref().map(SecretString::expose_secret) {
        token_file::bearer("the token", token)?;
        user.token = Some(tidy(token).into());
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn empty_token_does_not_replace_a_working_identity() {
        let plugin = json!({"command": "login"});
        let user = json!({"token": "", "client-certificate": "admin.crt", "exec": plugin});
        let mut with_certificate = serde_json::from_value(user).unwrap();
        unset_empty_fields(&mut with_certificate);
        assert!(plugin_of(&with_certificate).is_none());

        let mut behind_proxy =
            serde_json::from_value(json!({"token": "", "exec": plugin})).unwrap();
        drop_password(&mut behind_proxy);
        unset_empty_fields(&mut behind_proxy);
        assert!(plugin_of(&behind_proxy).is_none());
    }
}
