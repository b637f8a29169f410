//! Builds `peer` and `lockctl` from a commit or from the working tree.
//!
//! All versions share one target directory, so third-party crates are compiled only once. That
//! needs care: Cargo identifies a workspace member by its name, version and *relative* path, and
//! judges freshness by modification time, so it would mistake one tree's `lock-core` for another's.
//! Each version is therefore built from a generated manifest outside its tree, which makes Cargo
//! identify the crates by absolute path.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// The binaries of one version.
pub(crate) struct Version {
    /// An abbreviated commit hash, or `current`.
    pub(crate) name: String,
    sources: PathBuf,
    package: PathBuf,
}

/// Returns the newest release. The fixtures cover what the older ones have stored.
pub(crate) fn released() -> &'static Version {
    // Unlike a `LazyLock`, this is not poisoned by a failure, so every test reports the cause.
    static RELEASED: OnceLock<Version> = OnceLock::new();
    RELEASED
        .get_or_init(|| Version::of_commit(include_str!("../../RELEASED").lines().last().unwrap()))
}

pub(crate) fn current() -> &'static Version {
    static CURRENT: OnceLock<Version> = OnceLock::new();
    CURRENT.get_or_init(|| Version::build("current", repository()))
}

pub(crate) fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

fn cache() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).canonicalize().unwrap().with_file_name("compat")
}

impl Version {
    pub(crate) fn of_commit(commit: &str) -> Self {
        let name = commit.get(..7).expect("a commit hash has at least seven digits");
        let sources = cache().join("sources").join(name);
        if !sources.exists() {
            unpack(commit, &sources);
        }
        Self::build(name, sources)
    }

    pub(crate) fn command(&self, binary: &str) -> Command {
        Command::new(self.package.join(binary))
    }

    fn build(name: &str, sources: PathBuf) -> Self {
        let package = cache().join("packages").join(name);
        let version = Self { name: name.to_owned(), sources, package };
        let binaries = ["peer", "lockctl"];
        fs::create_dir_all(&version.package).unwrap();
        fs::write(version.package.join("Cargo.toml"), version.manifest()).unwrap();
        let lock_file = version.package.join("Cargo.lock");
        fs::copy(version.sources.join("Cargo.lock"), &lock_file).unwrap();
        let locked = checksums(&lock_file);

        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["build", "--quiet", "--target-dir"]).arg(cache());
        cargo.args(binaries.iter().flat_map(|binary| ["--package", binary]));
        // Build scripts that watch this test's variables would rerun whenever they change.
        for (variable, _) in std::env::vars_os() {
            let text = variable.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(variable);
            }
        }
        run(cargo.current_dir(&version.package));

        // `--locked` would reject the new entry for `peer` and the removal of unused crates.
        let used = checksums(&lock_file);
        assert!(used.is_subset(&locked), "{name} needs crates that its `Cargo.lock` lacks");

        for binary in binaries {
            // The next version's build overwrites the original.
            let copy = version.package.join(binary);
            fs::copy(cache().join("debug").join(binary), &copy).unwrap();
            version.assert_origin(&copy);
        }
        version
    }

    /// Returns the manifest of `peer`, with paths into this version.
    fn manifest(&self) -> String {
        let sources = self.sources.display();
        let peer = include_str!("../../peer/Cargo.toml");
        let peer = peer.replace("\"../../../", &format!("\"{sources}/"));
        // As a dependency, `lockctl` shares the builds of the stores with `peer`.
        let stores = ["etcd", "mysql", "postgres", "redis", "sqlite"];
        let manifest = format!(
            "{peer}[dependencies.lockctl]\npath = \"{sources}/lockctl\"\ndefault-features = false\n\
             features = {stores:?}\n"
        );
        let main = repository().join("dev/compat/peer/src/main.rs");
        format!("{manifest}[[bin]]\nname = \"peer\"\npath = {main:?}\n")
    }

    /// Asserts that the binary was compiled from this version's sources and from no others, by the
    /// paths in its panic messages.
    fn assert_origin(&self, binary: &Path) {
        let bytes = fs::read(binary).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        let own = text.matches(&format!("{}/lock-core/src/", self.sources.display())).count();
        let all = text.matches("/lock-core/src/").count();
        assert!(
            own > 0 && own == all,
            "only {own} of the {all} paths to `lock-core` in {binary:?} lead to {:?}",
            self.sources
        );
    }
}

fn unpack(commit: &str, destination: &Path) {
    let parent = destination.parent().unwrap();
    fs::create_dir_all(parent).unwrap();
    // An interrupted run must not leave a partial tree under the final name.
    let staging = tempfile::tempdir_in(parent).unwrap();
    let archive = staging.path().join("tree.tar");
    let tree = staging.path().join("tree");
    let mut git = Command::new("git");
    git.args(["archive", "--prefix=tree/", "--output"]).arg(&archive).arg(commit);
    let output = git.current_dir(repository()).output().expect("`git` is installed");
    assert!(
        output.status.success(),
        "cannot read commit {commit} from the git history; in a shallow clone, run \
         `git fetch --unshallow` first\n{}",
        String::from_utf8_lossy(&output.stderr)
    );
    run(Command::new("tar").arg("-xf").arg(archive).current_dir(staging.path()));
    fs::rename(tree, destination).unwrap();
}

/// Returns the checksums of the third-party crates in a lock file.
fn checksums(lock_file: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(lock_file).unwrap();
    text.lines().filter(|line| line.starts_with("checksum")).map(str::to_owned).collect()
}

fn run(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}:\n{}", String::from_utf8_lossy(&output.stderr));
}
