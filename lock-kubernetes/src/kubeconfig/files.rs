//! Reads and merges kubeconfigs, and reads the files that they name.

use std::io::{self, ErrorKind::NotFound};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kube::config::{Kubeconfig, KubeconfigError};
use lock_core::{__private, Error, Result};
use serde_json::Value;

use super::given;

pub(super) fn read_default() -> Result<Kubeconfig, KubeconfigError> {
    read_file(&std::env::home_dir().ok_or(KubeconfigError::FindPath)?.join(".kube").join("config"))
}

/// Merges files, of which at least one must exist.
pub(super) fn read_all(paths: &[PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
    let (missing, found): (Vec<_>, Vec<_>) = paths
        .iter()
        .map(|path| read_file(path))
        .partition(|read| read.as_ref().is_err_and(is_missing));
    let files = if found.is_empty() { missing } else { found };
    files.into_iter().try_fold(Kubeconfig::default(), |merged, file| merged.merge(file?))
}

pub(super) fn is_missing(error: &KubeconfigError) -> bool {
    match error {
        KubeconfigError::ReadConfig(error, _) => error.kind() == NotFound,
        other => matches!(other, KubeconfigError::FindPath),
    }
}

pub(super) fn read_file(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let unreadable = |error| KubeconfigError::ReadConfig(error, path.into());
    let bytes = __private::read_file(path).map_err(unreadable)?;
    // This obeys a byte order mark. PowerShell saves a command's output in UTF-16.
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);

    let mut file = match Kubeconfig::from_yaml(&text) {
        Err(KubeconfigError::Parse(error)) => parse_with_defaults(&text).ok_or_else(|| {
            // The parser's message can go on to quote the file, which holds secrets.
            let message = error.without_snippet().to_string();
            let reason = message.trim_start_matches("unexpected event: ");
            let reason = reason.split(['"', ':']).next().unwrap_or_default();
            let reason = reason.split(" at line ").next().unwrap_or_default();
            let place = error
                .location()
                .map(|at| format!(" at line {}, column {}", at.line(), at.column()));
            unreadable(io::Error::other(format!(
                "it is malformed{}: {reason}",
                place.unwrap_or_default()
            )))
        })?,
        file => file?,
    };

    // An empty field must not hide that of a later file.
    for field in [&mut file.current_context, &mut file.kind, &mut file.api_version] {
        field.take_if(|text| text.is_empty());
    }
    resolve_paths(&mut file, &path.with_file_name(""));
    Ok(file)
}

/// Parses a file with null or missing fields that the client library requires, but `kubectl` does
/// not.
fn parse_with_defaults(text: &str) -> Option<Kubeconfig> {
    let mut file: Value = serde_saphyr::from_str(text).ok()?;
    remove_nulls(&mut file);
    let contexts = file.get_mut("contexts").and_then(Value::as_array_mut).into_iter().flatten();
    for context in contexts.filter_map(|one| one.get_mut("context")?.as_object_mut()) {
        context.entry("cluster").or_insert_with(|| "".into());
    }
    serde_json::from_value(file).ok()
}

fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, value| {
                !(value.is_null() || name == "interactiveMode" && value == "")
            });
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
}

/// Makes relative paths start at `directory`. A plugin's does so only if it exists there.
fn resolve_paths(file: &mut Kubeconfig, directory: &Path) {
    let resolve = |path: &mut Option<String>| {
        if let Some(path) = path.as_mut().filter(|path| !path.is_empty()) {
            *path = directory.join(&*path).to_string_lossy().into_owned();
        }
    };

    for cluster in file.clusters.iter_mut().filter_map(|one| one.cluster.as_mut()) {
        resolve(&mut cluster.certificate_authority);
    }
    for user in file.auth_infos.iter_mut().filter_map(|one| one.auth_info.as_mut()) {
        resolve(&mut user.client_certificate);
        resolve(&mut user.client_key);
        resolve(&mut user.token_file);

        let is_beside = |command: &String| {
            command.contains(std::path::is_separator) && directory.join(command).exists()
        };
        if let Some(plugin) = &mut user.exec
            && plugin.command.as_ref().is_some_and(is_beside)
        {
            resolve(&mut plugin.command);
        }
    }
}

/// Returns the PEM text in the field `<field>-data`, or else in the file that `field` names, along
/// with a name for it in errors.
pub(super) fn read_pem(
    field: &str,
    data: Option<&str>,
    file: Option<&str>,
) -> Result<Option<(String, Vec<u8>)>> {
    if let Some(data) = given(data) {
        let name = format!("the kubeconfig's `{field}-data`");
        let text = STANDARD.decode(data.replace(['\r', '\n'], ""));
        let text = text.map_err(|_| Error::misconfigured(format!("{name} is not base64")))?;
        return Ok(Some((name, text)));
    }

    let Some(file) = given(file) else { return Ok(None) };
    let name = describe(field, file);
    let text = __private::read_file(file.as_ref())
        .map_err(|error| Error::misconfigured(format!("{name} cannot be read: {error}")))?;
    Ok(Some((name, text)))
}

/// Names a file in an error. A key may have been pasted where its path belongs.
pub(super) fn describe(field: &str, file: &str) -> String {
    match file.contains("-----BEGIN") {
        true => format!("the kubeconfig's `{field}` file"),
        false => format!("the kubeconfig's `{field}` file `{file}`"),
    }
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
    fn error_has_the_reason_and_place_but_no_secret() {
        let directory = lock_harness::directory();
        let file = directory.path().join("config");
        for (text, expected) in [
            ("users:\n- name: u\n  user: {token: s3cret ]", "at line 3, column"),
            ("users:\n- name: u\n  user: s3cret", "at line 3, column 9: expected mapping start"),
            ("users:\n- user: {token: s3cret}", "missing field `name`"),
            ("users:\n- name: u\n  user: {s3cret: a, s3cret: b}", "duplicate mapping key"),
            ("users:\n- name: u\n  user: {token: *s3cret}", "at line 3"),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = read_file(&file).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("s3cret"), "{text}: {error}");
        }
    }
}
