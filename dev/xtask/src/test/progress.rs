//! Remembers which parts of the slow tiers have passed on a commit, so that a run can resume.

use std::{fs, io, path::PathBuf};

use crate::{
    run::{Result, command, output},
    tools,
};

/// The parts that have passed with one commit and seed.
pub(super) struct Progress {
    /// `None` if the working tree is not that of a commit. Nothing is remembered then.
    commit: Option<String>,
    directory: PathBuf,
}

impl Progress {
    pub(super) fn open(seed: Option<&str>) -> Result<Self> {
        let commit = clean_commit();
        let name = format!("{}-{}", commit.as_deref().unwrap_or("none"), seed.unwrap_or("fixed"));
        Ok(Self { commit, directory: tools::directory("passed")?.join(name) })
    }

    pub(super) fn is_kept(&self) -> bool {
        self.commit.is_some()
    }

    /// Returns a part's line of the summary, if its latest run has passed.
    pub(super) fn passed(&self, part: &str) -> Option<String> {
        fs::read_to_string(self.file(part)).ok()
    }

    /// Runs a part, which returns its line of the summary if it passes.
    pub(super) fn record(&self, part: &str, run: impl FnOnce() -> Option<String>) -> Result {
        let file = self.file(part);
        self.forget(part);

        // The tree can be edited while a run takes its hours.
        let is_unchanged = || self.is_kept() && clean_commit() == self.commit;
        let was_unchanged = is_unchanged();
        let Some(line) = run() else { return Ok(()) };
        if !was_unchanged || !is_unchanged() {
            return Ok(());
        }

        let failed = |error: io::Error| format!("failed to write {}: {error}", file.display());
        fs::create_dir_all(&self.directory).map_err(failed)?;
        fs::write(&file, line).map_err(failed)
    }

    /// Makes the next run repeat a part.
    pub(super) fn forget(&self, part: &str) {
        let _ = fs::remove_file(self.file(part)); // it may not exist
    }

    fn file(&self, part: &str) -> PathBuf {
        self.directory.join(part.replace('/', "-"))
    }
}

/// Returns the current commit, unless a file differs from it.
fn clean_commit() -> Option<String> {
    let changes = output(command("git status --porcelain --untracked-files=normal")).ok()?;
    let commit = output(command("git rev-parse HEAD")).ok()?;
    changes.is_empty().then(|| commit.trim().to_owned())
}
