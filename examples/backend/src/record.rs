//! A key's record: its holder, its last fencing token and the owners that can no longer acquire it.

use std::{fs, io, path::Path, str::SplitWhitespace, time::Duration};

use lock_core::{Error, ErrorKind, OwnerToken, Result, clock::Moment};

/// The contents of a key's file.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Record {
    pub(crate) holder: Option<(OwnerToken, Moment)>,
    /// The fencing token of the current or most recent holder.
    pub(crate) fencing: u64,
    /// The tombstones (guarantee U1), each with its expiry time.
    pub(crate) undone: Vec<(OwnerToken, Moment)>,
}

impl Record {
    /// Reads a key's record, dropping the lease and any tombstones that have expired.
    pub(crate) fn read(file: &Path, now: Moment) -> Result<Self> {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(unavailable(error)),
        };
        // Never take over or overwrite data that this crate did not write (guarantee X1).
        let mut record = Self::parse(&text).ok_or_else(|| {
            let file = file.display();
            Error::new(ErrorKind::Foreign, format!("{file} is not a lock record"))
        })?;
        record.holder = record.holder.filter(|(_, ends)| now < *ends);
        record.undone.retain(|(_, until)| now < *until);
        Ok(record)
    }

    fn parse(text: &str) -> Option<Self> {
        let owner_and_end = |words: &mut SplitWhitespace<'_>| {
            let token = words.next()?.parse().ok()?;
            let end = words.next()?.parse().ok()?;
            Some((token, Moment::from_start(Duration::from_nanos(end))))
        };

        let mut record = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next()? {
                "fencing" => record.fencing = words.next()?.parse().ok()?,
                "holder" => record.holder = Some(owner_and_end(&mut words)?),
                "undone" => record.undone.push(owner_and_end(&mut words)?),
                _ => return None,
            }
        }
        Some(record)
    }

    /// Replaces a key's record atomically, so that the old one survives if the process is killed
    /// partway.
    pub(crate) fn write(&self, file: &Path) -> Result<()> {
        let line = |word, (owner, end): &(OwnerToken, Moment)| {
            format!("{word} {} {}\n", owner.expose(), end.since_start().as_nanos())
        };
        let mut text = format!("fencing {}\n", self.fencing);
        text.extend(self.holder.iter().map(|holder| line("holder", holder)));
        text.extend(self.undone.iter().map(|undone| line("undone", undone)));
        let new = file.with_extension("new");
        fs::write(&new, text).and_then(|()| fs::rename(&new, file)).map_err(unavailable)
    }
}

/// Converts a file system error into a lock error.
pub(crate) fn unavailable(error: io::Error) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::PermissionDenied => ErrorKind::Denied,
        _ => ErrorKind::Unavailable,
    };
    Error::new(kind, "failed to access the lock directory").with_source(error)
}
