//! What the host tells about its clock and its file systems.

use std::path::Path;
use std::sync::{Arc, OnceLock};

use lock_core::{Error, ErrorKind, Result};

/// Returns a name of the present boot of the host. Times since boot can be compared only within it.
pub(crate) fn boot() -> Result<Arc<str>> {
    static BOOT: OnceLock<Arc<str>> = OnceLock::new();
    if let Some(boot) = BOOT.get() {
        return Ok(Arc::clone(boot));
    }
    let found = read_boot().ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    let boot = found.ok_or_else(|| {
        let message = "the host does not tell the id of its boot, without which a restart could free a lock early; \
                       some containers, such as those of LXC, hide it";
        Error::new(ErrorKind::Unsupported, message)
    })?;
    Ok(Arc::clone(BOOT.get_or_init(|| boot.into())))
}

/// Returns whether something is mounted exactly there, as a single file can be.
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
        // Some containers have an id of their own, which says nothing about the clock.
        return Err(std::io::ErrorKind::Unsupported.into());
    }
    let boot = std::fs::read_to_string(file)?;
    // A container can have a clock that is ahead of the host's or behind it.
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

/// Refuses a folder on a network, whose hosts share neither the memory that SQLite needs nor a
/// clock.
#[cfg(any(target_os = "linux", target_os = "android"))]
pub(crate) fn refuse_network(folder: &Path) -> Result<()> {
    /// The types of network file systems, as `statfs` reports them.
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
    let Ok(found) = rustix::fs::statfs(folder) else { return Ok(()) };
    #[allow(
        clippy::cast_possible_truncation,
        reason = "the types have 32 bits; the field has more on some systems"
    )]
    let number = found.f_type as u32;
    match TYPES.iter().find(|(known, _)| *known == number) {
        Some((_, name)) => Err(Error::new(
            ErrorKind::Misconfigured,
            format!(
                "{} is on a network file system ({name}), where SQLite locks do not exclude each other; use a \
                 local disk, or a server such as Redis or PostgreSQL",
                folder.display()
            ),
        )),
        None => Ok(()),
    }
}

#[cfg(not(any(target_os = "linux", target_os = "android")))]
pub(crate) fn refuse_network(_: &Path) -> Result<()> {
    Ok(())
}
