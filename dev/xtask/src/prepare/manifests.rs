//! Writes a release into the manifests. The edits work on lines, so they keep the comments.

use super::{Files, Release, file};
use crate::{run::Result, sources::without_tables};

/// The example that asks for our crates by version, as a third party does.
const BACKEND: &str = "examples/backend/Cargo.toml";

const PROFILE: &str = "[profile.release]";

pub(super) fn edit(files: &mut Files, crates: &[String], release: &Release) -> Result {
    let root = file(files, "Cargo.toml")?;
    *root = set_dependencies(root, crates, &release.version);
    let version = format!("version = \"{}\"\n", release.version);
    let repository = format!("repository = \"{}\"\n", release.repository);
    *root = set_package_fields(root, &version, &repository);
    let profile = table(root, PROFILE).ok_or(format!("Cargo.toml has no {PROFILE}"))?;

    for name in crates {
        let manifest = file(files, &format!("{name}/Cargo.toml"))?;
        let inherited = ["version.workspace = true\n", "repository.workspace = true\n"];
        *manifest = set_package_fields(manifest, inherited[0], inherited[1]);
    }

    let backend = file(files, BACKEND)?;
    *backend = set_dependencies(backend, crates, release.requirement());

    // Cargo does not publish a workspace's profiles, but `cargo install` honours a package's own.
    let lockctl = file(files, "lockctl/Cargo.toml")?;
    let rest = without_tables(lockctl, |header| header.starts_with(PROFILE));
    *lockctl = format!("{}\n\n{profile}\n", rest.trim_end());
    Ok(())
}

/// Replaces the lines of the fields `version` and `repository`. The second may be missing.
fn set_package_fields(manifest: &str, version: &str, repository: &str) -> String {
    let mut edited = String::new();
    let mut is_in_package = false;
    for line in manifest.split_inclusive('\n') {
        if line.starts_with('[') {
            is_in_package = line.trim_end().ends_with("package]");
        }
        match line.split([' ', '.']).next() {
            Some("version") if is_in_package => edited.extend([version, repository]),
            Some("repository") if is_in_package => {}
            _ => edited += line,
        }
    }
    edited
}

/// Sets the version of every dependency on one of `crates`. An exact requirement stays exact.
fn set_dependencies(manifest: &str, crates: &[String], version: &str) -> String {
    let set = |line: &str| {
        let (name, _) = line.split_once(" = ")?;
        crates.iter().find(|ours| *ours == name)?;

        let (start, rest) = ["version = \"", &format!("{name} = \"")]
            .iter()
            .find_map(|key| Some(line.split_at(line.find(key)? + key.len())))?;
        let (old, end) = rest.split_once('"')?;
        let operator = if old.starts_with('=') { "=" } else { "" };
        Some(format!("{start}{operator}{version}\"{end}"))
    };
    manifest.split_inclusive('\n').map(|line| set(line).unwrap_or(line.to_owned())).collect()
}

/// Returns a table's header and its fields, without comments.
fn table(manifest: &str, header: &str) -> Option<String> {
    let (_, rest) = manifest.split_once(&format!("\n{header}\n"))?;
    let lines = rest.lines().take_while(|line| !line.starts_with('['));
    let fields = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    Some([header].into_iter().chain(fields).collect::<Vec<_>>().join("\n"))
}
