//! The page of results: what is reported is printed and written at once, so that nothing is lost if
//! the run ends early.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

pub(crate) struct Page {
    partial: PathBuf,
    complete: PathBuf,
    file: File,
    failures: usize,
}

impl Page {
    /// Begins a page. It gets its name when it is complete.
    pub(crate) fn begin(folder: &Path, name: &str) -> Result<Self> {
        fs::create_dir_all(folder)?;
        let (partial, complete) = (folder.join(format!("partial.{name}")), folder.join(name));
        Ok(Self { file: File::create(&partial)?, partial, complete, failures: 0 })
    }

    pub(crate) fn say(&mut self, text: &str) -> Result<()> {
        println!("{text}");
        Ok(writeln!(self.file, "{text}")?)
    }

    /// Reports a measurement that failed, or in which a lock broke a promise.
    pub(crate) fn fail(&mut self, text: &str) -> Result<()> {
        self.failures += 1;
        self.say(&format!("\n**Failed:** {text}"))
    }

    /// Replaces the page of the last complete run. Fails if anything has failed.
    pub(crate) fn end(self) -> Result<()> {
        fs::rename(self.partial, self.complete)?;
        ensure!(self.failures == 0, "{} measurements failed, see above", self.failures);
        Ok(())
    }
}
