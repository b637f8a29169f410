//! Chooses the endpoint from the variables, of which `AZURE_ENDPOINT` is also used for other
//! services.
//!
//! An unknown host in that variable is refused. Using it could send the signature to an AI gateway,
//! and ignoring it could put the locks in another store than that of other clients.

use lock_core::{Error, Result};

use crate::clouds::{authority, variables};

const AMBIGUOUS: &str = "azure_endpoint";
const UNAMBIGUOUS: &str = "azure_storage_endpoint";

/// The domains of Blob Storage, in each of Azure's clouds.
const STORAGE: &[&str] = &[
    "blob.core.chinacloudapi.cn",
    "blob.core.usgovcloudapi.net",
    "blob.core.windows.net",
    "blob.fabric.microsoft.com",
    "blob.storage.azure.net",
    "dfs.core.chinacloudapi.cn",
    "dfs.core.usgovcloudapi.net",
    "dfs.core.windows.net",
    "dfs.fabric.microsoft.com",
    "dfs.storage.azure.net",
];

/// The domains of Azure's other services. Those that can host a proxy, such as App Service and API
/// Management, are left out.
const OTHER_SERVICES: &[&str] = &[
    "ai.azure.com",
    "azconfig.io",
    "azurecr.io",
    "cognitive.microsoft.com",
    "cognitiveservices.azure.cn",
    "cognitiveservices.azure.com",
    "cognitiveservices.azure.us",
    "communication.azure.com",
    "database.windows.net",
    "documents.azure.com",
    "eventgrid.azure.net",
    "file.core.windows.net",
    "management.azure.com",
    "ml.azure.com",
    "monitor.azure.com",
    "openai.azure.cn",
    "openai.azure.com",
    "openai.azure.us",
    "queue.core.windows.net",
    "search.windows.net",
    "servicebus.windows.net",
    "speech.microsoft.com",
    "table.core.windows.net",
    "vault.azure.net",
];

/// Returns whether a variable, named in lower case, selects the endpoint.
pub(super) fn is_endpoint(name: &str) -> bool {
    matches!(name, AMBIGUOUS | UNAMBIGUOUS)
}

/// Returns the endpoint from the variables, or else the one from the connection string.
pub(super) fn choose(from_string: Option<String>) -> Result<Option<String>> {
    let mut found = Vec::from_iter(variables("AZURE_").filter(|(name, _)| is_endpoint(name)));
    found.retain(|(name, url)| {
        name == UNAMBIGUOUS || !(url.is_empty() || is_in(OTHER_SERVICES, url))
    });

    // As in the library, the last one counts.
    let Some((_, endpoint)) = found.last() else { return Ok(from_string) };
    let is_same = |other: &str| {
        other.trim_end_matches('/').eq_ignore_ascii_case(endpoint.trim_end_matches('/'))
    };
    if found.iter().any(|(name, other)| name == UNAMBIGUOUS && is_same(other)) {
        return Ok(Some(endpoint.clone()));
    }

    match from_string {
        Some(other) if !is_same(&other) => Err(Error::misconfigured(
            "`AZURE_ENDPOINT` contradicts the endpoint in `AZURE_STORAGE_CONNECTION_STRING`; add \
             `endpoint` to the URL, or unset `AZURE_ENDPOINT` and set `AZURE_STORAGE_ENDPOINT`",
        )),
        None if !is_in(STORAGE, endpoint) => Err(Error::misconfigured(
            "`AZURE_ENDPOINT` is set, but may be meant for another service; if it is the store, \
             rename it to `AZURE_STORAGE_ENDPOINT`, or else unset it or add `endpoint` to the URL",
        )),
        _ => Ok(Some(endpoint.clone())),
    }
}

/// Returns whether the endpoint's host is in one of the domains.
fn is_in(domains: &[&str], endpoint: &str) -> bool {
    // Some services want a host name without a scheme.
    let has_scheme = endpoint.contains("://");
    let authority = authority(&if has_scheme { endpoint.into() } else { format!("//{endpoint}") });
    let host = format!(".{}", authority.split([':', '?', '#']).next().unwrap_or_default());
    domains.iter().any(|domain| host.ends_with(&format!(".{domain}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_host_makes_an_endpoint_a_storage_one() {
        for (endpoint, expected) in [
            ("https://acme.blob.core.windows.net", true),
            ("https://Acme.privatelink.Blob.core.windows.net:443/", true),
            ("https://acme.z7.blob.storage.azure.net/", true),
            ("https://acme.blob.core.windows.net.example", false),
            ("https://gateway.example/acme.blob.core.windows.net", false),
            ("https://acme.azure-api.net", false),
        ] {
            assert_eq!(is_in(STORAGE, endpoint), expected, "{endpoint}");
        }
    }
}
