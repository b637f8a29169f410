//! The host's boot ID and file systems.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use lock_core::{Error, ErrorKind, Result};

/// Returns an ID for the current boot. Uptimes are only comparable within one boot.
pub(crate) fn boot() -> Result<Arc<str>> {
    static BOOT: OnceLock<Arc<str>> = OnceLock::new();
    if let Some(boot) = BOOT.get() {
        return Ok(Arc::clone(boot));
    }
    let found = read_boot().ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    let boot = found.ok_or_else(|| {
        let message = "failed to read the host's boot ID, without which a reboot could free a lock \
                       early; some containers, such as LXC, hide it";
        Error::new(ErrorKind::Unsupported, message)
    })?;
    Ok(Arc::clone(BOOT.get_or_init(|| boot.into())))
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

#[cfg(any(target_os = "linux", target_os = "android"))]
fn read_boot() -> std::io::Result<String> {
    let file = "/proc/sys/kernel/random/boot_id";
    if is_mount(Path::new(file)) {
        // Some containers mount their own ID here, which is unrelated to the clock.
        return Err(std::io::ErrorKind::Unsupported.into());
    }
    let boot = std::fs::read_to_string(file)?;
    // A time namespace can shift the clock relative to the host's.
    let offsets = std::fs::read_to_string("/proc/self/timens_offsets").unwrap_or_default();
    let own = offsets.lines().find_map(|line| line.strip_prefix("boottime"));
    let own = own.map(|offset| offset.split_whitespace().collect::<Vec<_>>().join("."));
    Ok(match own {
        Some(offset) if offset != "0.0" => format!("{}{offset:+}", boot.trim()),
        _ => boot,
    })
}

#[cfg(target_vendor = "apple")]
fn read_boot() -> std::io::Result<String> {
    let sysctl = std::process::Command::new("/usr/sbin/sysctl")
        .args(["-n", "kern.bootsessionuuid"])
        .output()?;
    Ok(String::from_utf8_lossy(&sysctl.stdout).into_owned())
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn read_boot() -> std::io::Result<String> {
    Err(std::io::ErrorKind::Unsupported.into())
}

/// Rejects a directory on a network file system, whose hosts share neither a clock nor the memory
/// that SQLite needs.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn reject_network(directory: &Path) -> Result<()> {
    /// The `statfs` magic numbers of network file systems.
    const TYPES: [(u32, &str); 10] = [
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
    let Ok(found) = rustix::fs::statfs(directory) else { return Ok(()) };
    #[allow(
        clippy::cast_possible_truncation,
        reason = "the magic numbers have 32 bits, but the field is wider on some systems"
    )]
    let number = found.f_type as u32;
    match TYPES.iter().find(|(known, _)| *known == number) {
        Some((_, name)) => Err(Error::new(
            ErrorKind::Misconfigured,
            format!(
                "{} is on a network file system ({name}), where SQLite locking is unreliable; use \
                 a local disk, or a server such as Redis or PostgreSQL",
                directory.display()
            ),
        )),
        None => Ok(()),
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) fn reject_network(_: &Path) -> Result<()> {
    Ok(())
}
