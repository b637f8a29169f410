//! Reading small, hand-written values from files and variables.

use std::io::{self, Read};

/// The size limit for a token file. A wrong path could be a device that never ends.
const MAX_FILE_SIZE: u64 = 64 * 1024;

/// Reads a small text file, skipping a byte order mark.
pub(crate) fn read_small(file: impl Read) -> io::Result<String> {
    let invalid = |message| io::Error::new(io::ErrorKind::InvalidData, message);
    let mut bytes = Vec::new();
    if file.take(MAX_FILE_SIZE + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_SIZE {
        return Err(invalid("the file is larger than 64 KiB"));
    }
    let text = String::from_utf8(bytes).map_err(|_| invalid("the file is not UTF-8 text"))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}
