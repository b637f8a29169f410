//! A snapshot of the host's processes, from `/proc` on Linux and from `ps` elsewhere.

use std::fs::{self, File};
use std::io::Read as _;
use std::process::{Command, Stdio};

use nix::unistd::{Pid, getpgid, getsid};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Process {
    pub(super) id: i32,
    pub(super) parent: i32,
    /// Like `session`, this is 0 if the leader is outside this PID namespace.
    pub(super) group: i32,
    pub(super) session: i32,
    /// The process has exited, and is only waiting to be reaped.
    pub(super) is_zombie: bool,
    pub(super) is_guardian: bool,
}

/// Returns whether `/proc` describes this PID namespace. After `unshare --pid` it may still
/// describe the outer one, where the same numbers mean other processes.
pub(super) fn has_proc() -> bool {
    cfg!(target_os = "linux")
        && fs::read_link("/proc/self")
            .is_ok_and(|link| link.as_os_str() == &*std::process::id().to_string())
}

/// Lists the visible processes. The list is not atomic, and is empty if it cannot be read.
pub(super) fn read() -> Vec<Process> {
    let table = if cfg!(target_os = "linux") { from_proc() } else { from_ps() };
    table.unwrap_or_default()
}

fn from_proc() -> Option<Vec<Process>> {
    if !has_proc() {
        return None;
    }
    let mut buffer = [0; 1024];
    let processes = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| {
        let id: u32 = entry.file_name().to_str()?.parse().ok()?;
        let length = File::open(format!("/proc/{id}/stat")).ok()?.read(&mut buffer).ok()?;
        // A process can give itself a name that is not UTF-8.
        parse_stat(&String::from_utf8_lossy(&buffer[..length]))
    });
    Some(processes.collect())
}

/// Lists the children of a visible process, including those that `/proc` hides.
pub(super) fn children(id: i32) -> Vec<i32> {
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    let lists =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    lists
        .flat_map(|list| list.split(' ').filter_map(|id| id.parse().ok()).collect::<Vec<_>>())
        .collect()
}

/// Returns a process's name, if `/proc` shows it. Its arguments could contain a secret.
pub(super) fn name(id: i32) -> Option<String> {
    let name = has_proc().then(|| fs::read(format!("/proc/{id}/comm")))?.ok()?;
    Some(String::from_utf8_lossy(name.trim_ascii_end()).into_owned())
}

/// Describes a process that the table lacks, if it exists.
pub(super) fn hidden(id: i32, parent: i32) -> Option<Process> {
    let process = Some(Pid::from_raw(id));
    let group = getpgid(process).ok()?.as_raw();
    let session = getsid(process).ok()?.as_raw();
    Some(Process { id, parent, group, session, is_zombie: false, is_guardian: false })
}

/// Parses `ID (NAME) STATE PARENT GROUP SESSION …`, as described in proc(5).
fn parse_stat(stat: &str) -> Option<Process> {
    // The name can contain parentheses itself, so it ends at the last one.
    let (id, rest) = stat.split_once(" (")?;
    let (name, rest) = rest.rsplit_once(") ")?;

    let mut fields = rest.split(' ');
    let state = fields.next()?;
    let mut number_after_skipping = |skipped| fields.nth(skipped)?.parse::<i32>().ok();
    let parent = number_after_skipping(0)?;
    let group = number_after_skipping(0)?;
    let session = number_after_skipping(0)?;
    let threads = number_after_skipping(13)?;

    Some(Process {
        id: id.parse().ok()?,
        parent,
        group,
        session,
        // A process whose main thread has exited looks like a zombie while its other threads run.
        is_zombie: matches!(state, "Z" | "X") && threads <= 1,
        is_guardian: name.as_bytes() == super::NAME.to_bytes(),
    })
}

fn from_ps() -> Option<Vec<Process>> {
    let mut ps = Command::new("/bin/ps");
    ps.arg("-A").args(["pid=", "ppid=", "pgid=", "stat=", "args="].iter().flat_map(|o| ["-o", o]));
    let mut ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().ok()?;
    let mut output = Vec::new();
    let read = ps.stdout.take()?.read_to_end(&mut output);
    // This fails if the guardian's wait for its children was faster.
    let _ = ps.wait();
    read.ok()?;
    Some(String::from_utf8_lossy(&output).lines().filter_map(parse_ps).collect())
}

/// Parses a line from `ps`. Returns `None` if the process is gone, as `ps` itself is.
fn parse_ps(line: &str) -> Option<Process> {
    let mut fields = line.split_whitespace();
    let mut number = || fields.next()?.parse::<i32>().ok();
    let id = number()?;
    let parent = number()?;
    let group = number()?;
    Some(Process {
        id,
        parent,
        group,
        session: getsid(Some(Pid::from_raw(id))).ok()?.as_raw(),
        is_zombie: fields.next()?.starts_with('Z'),
        is_guardian: fields.next().is_some_and(|name| name.as_bytes() == super::NAME.to_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(name: &str, state: char, threads: u32) -> Process {
        let line = format!("9 ({name}) {state} 1 7 5 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 33");
        parse_stat(&line).unwrap()
    }

    #[test]
    fn name_cannot_disguise_a_process() {
        let process = stat("a) Z 8 8 8 (b", 'S', 1);
        assert_eq!((process.id, process.parent, process.group, process.session), (9, 1, 7, 5));
        assert!(!process.is_zombie);
    }

    #[test]
    fn process_with_running_threads_is_not_a_zombie() {
        assert!(stat("sh", 'Z', 1).is_zombie);
        assert!(!stat("sh", 'Z', 2).is_zombie);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn ps_and_proc_describe_this_process_alike() {
        let own = |table: Option<Vec<Process>>| {
            let id = nix::unistd::getpid().as_raw();
            table.unwrap().into_iter().find(|process| process.id == id).unwrap()
        };
        assert_eq!(own(from_ps()), own(from_proc()));
    }
}
