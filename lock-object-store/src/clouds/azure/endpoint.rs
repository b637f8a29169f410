//! Chooses the endpoint from the variables, of which `AZURE_ENDPOINT` is also used for other
//! services.
//!
//! Wherever that variable could lead to a store, it must keep selecting it. Otherwise old and new
//! clients would not exclude each other.

use lock_core::{Error, Result};

use crate::clouds::{authority, variables};

const AMBIGUOUS: &str = "azure_endpoint";
const UNAMBIGUOUS: &str = "azure_storage_endpoint";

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
    found.retain(|(name, url)| name == UNAMBIGUOUS || !(url.is_empty() || is_other_service(url)));

    // As in the library, the last one counts.
    let Some((_, endpoint)) = found.last() else { return Ok(from_string) };
    let is_same = |other: &str| {
        other.trim_end_matches('/').eq_ignore_ascii_case(endpoint.trim_end_matches('/'))
    };
    if found.iter().any(|(name, other)| name == UNAMBIGUOUS && is_same(other)) {
        return Ok(Some(endpoint.clone()));
    }

    if from_string.is_some_and(|other| !is_same(&other)) {
        return Err(Error::misconfigured(
            "`AZURE_ENDPOINT` contradicts the endpoint in `AZURE_STORAGE_CONNECTION_STRING`; add \
             `endpoint` to the URL, or unset `AZURE_ENDPOINT` and set `AZURE_STORAGE_ENDPOINT`",
        ));
    }
    tracing::warn!(
        "using `AZURE_ENDPOINT` as the storage endpoint, although other services use that variable \
         too; set `AZURE_STORAGE_ENDPOINT` instead"
    );
    Ok(Some(endpoint.clone()))
}

fn is_other_service(endpoint: &str) -> bool {
    // Some of those services want a host name without a scheme.
    let has_scheme = endpoint.contains("://");
    let authority = authority(&if has_scheme { endpoint.into() } else { format!("//{endpoint}") });
    let host = format!(".{}", authority.split([':', '?']).next().unwrap_or_default());
    OTHER_SERVICES.iter().any(|domain| host.ends_with(&format!(".{domain}")))
}
