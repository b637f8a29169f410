//! The host's uptime, by which leases expire, and the boot that it belongs to.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use lock_core::clock::{Clock, SystemClock};
use lock_core::{Error, ErrorKind, Result};
use lock_register::Time;

/// The clock that all processes on the host share.
#[derive(Debug)]
pub(crate) struct HostClock {
    /// The ID of the current boot. Uptimes are only comparable within one boot.
    boot: Arc<str>,
    /// How far this process's time namespace is ahead of the host, in nanoseconds.
    offset: i128,
}

impl HostClock {
    pub(crate) fn get() -> Result<&'static Self> {
        static CLOCK: OnceLock<HostClock> = OnceLock::new();
        if let Some(clock) = CLOCK.get() {
            return Ok(clock);
        }
        let clock = Self::detect().ok().filter(|clock| !clock.boot.is_empty()).ok_or_else(|| {
            let message = "failed to read the host's boot ID, without which a reboot could free a \
                           lock early; some containers, such as LXC, hide it";
            Error::new(ErrorKind::Unsupported, message)
        })?;
        Ok(CLOCK.get_or_init(|| clock))
    }

    pub(crate) fn now(&self) -> Time {
        let day = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let nanos = SystemClock.now().since_start().as_nanos().saturating_add_signed(-self.offset);
        let uptime = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        Time::of_day(day)
            .with_lease_clock(uptime, Arc::clone(&self.boot))
            .with_wall_clock_across_eras()
    }

    #[cfg(any(target_os = "linux", target_os = "android"))]
    fn detect() -> io::Result<Self> {
        use std::fs::{read_link, read_to_string};

        let file = "/proc/sys/kernel/random/boot_id";
        if crate::host::is_mount(file.as_ref()) {
            // Some containers mount their own ID here, which is unrelated to the clock.
            return Err(io::ErrorKind::Unsupported.into());
        }
        let boot = read_to_string(file)?;

        // The offsets describe the namespace of this process's children. If that is not also its
        // own, its clock cannot be related to the host's, and counts as a separate boot.
        if let Ok(own) = read_link("/proc/self/ns/time")
            && read_link("/proc/self/ns/time_for_children").is_ok_and(|theirs| theirs != own)
        {
            return Ok(Self {
                boot: format!("{} {}", boot.trim(), own.display()).into(),
                offset: 0,
            });
        }

        let offset = match read_to_string("/proc/self/timens_offsets") {
            Ok(offsets) => boottime_offset(&offsets).ok_or(io::ErrorKind::InvalidData)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(error),
        };
        Ok(Self { boot: boot.trim().into(), offset })
    }

    #[cfg(target_vendor = "apple")]
    fn detect() -> io::Result<Self> {
        let sysctl = std::process::Command::new("/usr/sbin/sysctl")
            .args(["-n", "kern.bootsessionuuid"])
            .output()?;
        Ok(Self { boot: String::from_utf8_lossy(&sysctl.stdout).trim().into(), offset: 0 })
    }

    #[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
    fn detect() -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Extracts the offset of `CLOCK_BOOTTIME` from `timens_offsets`, in nanoseconds.
#[cfg(any(target_os = "linux", target_os = "android"))]
fn boottime_offset(offsets: &str) -> Option<i128> {
    // Linux 5.6 identifies the clock by its number.
    let line =
        offsets.lines().find_map(|line| line.strip_prefix("boottime").or(line.strip_prefix("7 ")));
    let mut fields = line?.split_whitespace().map(|field| field.parse::<i128>().ok());
    Some(fields.next()?? * 1_000_000_000 + fields.next()??)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Covers T1.
    #[test]
    fn time_namespace_offset_is_subtracted() {
        let offsets = "monotonic          50         0\nboottime        -3601 500000000\n";
        let offset = boottime_offset(offsets).unwrap();
        assert_eq!(offset, -3_600_500_000_000);

        let before = SystemClock.now().since_start();
        let uptime = HostClock { boot: "boot".into(), offset }.now().lease();
        let local = uptime - Duration::from_millis(3_600_500);
        assert!(before <= local && local <= SystemClock.now().since_start());
    }
}
