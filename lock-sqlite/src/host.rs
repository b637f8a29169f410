//! The platform-specific questions about files and file systems.

use std::io;
use std::path::Path;

use lock_core::{Error, ErrorKind, Result};

pub(crate) use platform::{copy_group, file_id, free_space, has_hard_links, require_writable};

/// A file's device and inode numbers.
pub(crate) type FileId = (u64, u64);

pub(crate) const TMPFS: u32 = 0x0102_1994;
pub(crate) const FUSE: u32 = 0x6573_5546;

/// The `statfs` magic numbers of network file systems.
const NETWORK: [(u32, &str); 10] = [
    (0x6969, "NFS"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB"),
    (0x517b, "SMB"),
    (0x0102_1997, "9P"),
    (0x00c3_6400, "Ceph"),
    (0x5346_414f, "AFS"),
    (0x7375_7245, "Coda"),
    (0x0bd0_0bd0, "Lustre"),
    (0x0116_1970, "GFS2"),
];

/// Rejects an operating system whose boot ID this crate cannot read, such as Windows.
pub(crate) fn require_supported_system() -> Result<()> {
    if cfg!(any(target_os = "linux", target_os = "android", target_vendor = "apple")) {
        return Ok(());
    }
    let message = format!(
        "the SQLite store needs Unix (Linux or macOS), but this is {}; use a server such as Redis \
         or PostgreSQL, or `memory://` within one process",
        std::env::consts::OS
    );
    Err(Error::new(ErrorKind::Unsupported, message))
}

/// Rejects a path on a network file system, whose hosts share neither a clock nor the memory that
/// SQLite needs.
pub(crate) fn reject_network(path: &Path) -> Result<()> {
    let found = file_system(path);
    let Some((_, name)) = NETWORK.iter().find(|(magic, _)| Some(*magic) == found) else {
        return Ok(());
    };
    let message = format!(
        "{} is on a network file system ({name}), where SQLite locking is unreliable; use a local \
         disk, or a server such as Redis or PostgreSQL",
        path.display()
    );
    Err(Error::new(ErrorKind::Misconfigured, message))
}

/// Returns the `statfs` magic number of the file system that holds `path`.
#[cfg(any(target_os = "linux", target_os = "android"))]
#[allow(
    clippy::cast_possible_truncation,
    reason = "the magic numbers have 32 bits, but the field is wider on some systems"
)]
pub(crate) fn file_system(path: &Path) -> Option<u32> {
    rustix::fs::statfs(path).ok().map(|found| found.f_type as u32)
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) fn file_system(_: &Path) -> Option<u32> {
    None
}

/// Returns whether `path` is a mount point, which a single file can be.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn is_mount(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    statx(CWD, path, AtFlags::empty(), StatxFlags::BASIC_STATS)
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) fn is_mount(_: &Path) -> bool {
    false
}

/// None of these opens the file, because closing it would drop SQLite's POSIX locks.
#[cfg(unix)]
mod platform {
    use std::fs::metadata;
    use std::os::unix::fs::{MetadataExt as _, lchown};

    use rustix::fs::{Access, AtFlags, CWD, accessat, statvfs};
    use rustix::io::Errno;

    use super::{Error, ErrorKind, FileId, Path, Result, io};

    pub(crate) fn file_id(file: &Path) -> io::Result<FileId> {
        metadata(file).map(|found| (found.dev(), found.ino()))
    }

    pub(crate) fn has_hard_links(file: &Path) -> bool {
        metadata(file).is_ok_and(|found| found.nlink() > 1)
    }

    /// Fails if the file exists but this user cannot both read and write it.
    pub(crate) fn require_writable(file: &Path) -> Result<()> {
        #[cfg(not(target_os = "android"))]
        let effective_user = AtFlags::EACCESS;
        #[cfg(target_os = "android")]
        let effective_user = AtFlags::empty();
        let access = accessat(CWD, file, Access::READ_OK | Access::WRITE_OK, effective_user);
        let (Err(errno @ (Errno::ACCESS | Errno::ROFS)), Ok(found)) = (access, metadata(file))
        else {
            return Ok(());
        };

        let message = format!(
            "this user needs write permission on {} (owner {}, group {}, mode {:o}), even to list \
             locks; run as its owner, or make it writable for a shared group",
            file.display(),
            found.uid(),
            found.gid(),
            found.mode() & 0o777
        );
        Err(Error::new(ErrorKind::Denied, message).with_source(io::Error::from(errno)))
    }

    /// Gives a side file the database's group, if permitted. SQLite creates it in the user's
    /// primary group, which would lock out the other members.
    pub(crate) fn copy_group(database: &Path, side_file: &Path) {
        if let (Ok(database), Ok(found)) = (metadata(database), metadata(side_file))
            && found.gid() != database.gid()
        {
            let _ = lchown(side_file, None, Some(database.gid()));
        }
    }

    /// Returns how many bytes an unprivileged user can still write to the disk that holds `file`.
    pub(crate) fn free_space(file: &Path) -> Option<u64> {
        let found = statvfs(file).ok().filter(|found| found.f_blocks > 0)?;
        let lacks_inodes = found.f_files > 0 && found.f_favail == 0;
        Some(if lacks_inodes { 0 } else { found.f_bavail.saturating_mul(found.f_frsize) })
    }
}

/// [`require_supported_system`] fails before the provider reaches these.
#[cfg(not(unix))]
mod platform {
    use super::{FileId, Path, Result, io};

    pub(crate) fn file_id(_: &Path) -> io::Result<FileId> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn has_hard_links(_: &Path) -> bool {
        false
    }

    pub(crate) fn require_writable(_: &Path) -> Result<()> {
        Ok(())
    }

    pub(crate) fn copy_group(_: &Path, _: &Path) {}

    pub(crate) fn free_space(_: &Path) -> Option<u64> {
        None
    }
}
