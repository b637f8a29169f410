//! Finding and signalling the descendants of this process.

use std::collections::{BTreeSet, HashMap, HashSet};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid, getpid, getsid};

use super::process_table::{self, Process};
use super::protocol::Scope;

/// The first argument of `kill(2)`: a process ID, or a negated process group ID.
type Target = i32;

#[derive(Debug)]
pub(super) struct Descendants {
    root: i32,
    /// The command's session.
    session: i32,
    /// Children that have nothing to do with the command.
    unrelated: Vec<i32>,
    /// Whether every descendant can be found, because this process adopts orphans and can read the
    /// process table.
    is_complete: bool,
    /// If not, the targets found so far. They may since have lost the parent that led to them.
    remembered: BTreeSet<Target>,
}

impl Descendants {
    /// Starts tracking. Call this before starting the command, and before changing the session.
    pub(super) fn track() -> Self {
        Self {
            root: getpid().as_raw(),
            session: getsid(None).map_or(0, Pid::as_raw),
            unrelated: Vec::new(),
            is_complete: super::adopt_orphans() && process_table::has_proc(),
            remembered: BTreeSet::new(),
        }
    }

    /// Leaves out the current children of this process, and their descendants.
    pub(super) fn exclude_current_children(&mut self) {
        let children = process_table::read().into_iter().filter(|one| one.parent == self.root);
        self.unrelated = children.map(|child| child.id).collect();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Notes the command, which may be all that is known if the process table cannot be read.
    pub(super) fn add_command(&mut self, id: i32, leads_group: bool) {
        if !self.is_complete {
            self.remembered.insert(if leads_group { -id } else { id });
        }
    }

    /// Forgets the targets that are gone, before the system can reuse their IDs.
    pub(super) fn forget_dead(&mut self) {
        self.remembered.retain(|&target| kill(Pid::from_raw(target), None).is_ok());
    }

    pub(super) fn any_alive(&mut self, scope: Scope) -> bool {
        if !self.is_complete {
            self.forget_dead();
            return !self.remembered.is_empty();
        }
        // A scan misses a process whose parent forks it and exits meanwhile, so confirm the result.
        (0..2).any(|_| {
            let table = process_table::read();
            self.select(&table, scope, Signal::SIGKILL).iter().any(|process| !process.is_zombie)
        })
    }

    /// Sends a signal to the descendants in `scope`, except for those in the group `skipped`.
    pub(super) fn signal(&mut self, signal: Signal, scope: Scope, skipped: Option<Pid>) {
        let table = process_table::read();
        let mut targets = self.targets(&table, scope, signal);
        if !self.is_complete {
            self.forget_dead();
            self.remembered.append(&mut targets);
            targets.clone_from(&self.remembered);
        }
        for &target in &targets {
            let group = match target {
                ..0 => Some(Pid::from_raw(-target)),
                _ => getpgid(Some(Pid::from_raw(target))).ok(),
            };
            let is_duplicate =
                target > 0 && group.is_some_and(|id| targets.contains(&-id.as_raw()));
            if !is_duplicate && (skipped.is_none() || group != skipped) {
                // An error means that the target is gone, or belongs to another user.
                let _ = kill(Pid::from_raw(target), signal);
            }
        }
    }

    /// Returns the targets for a signal. It prefers whole groups, because a signal to a group also
    /// reaches the members that were forked after the table was read.
    fn targets(&self, table: &[Process], scope: Scope, signal: Signal) -> BTreeSet<Target> {
        let selected = self.select(table, scope, signal);
        let ids: HashSet<i32> = selected.iter().map(|process| process.id).collect();
        let others = table.iter().filter(|process| !ids.contains(&process.id));
        let shared_groups: HashSet<i32> = others.map(|process| process.group).collect();
        let target = |process: &Process| {
            // To `kill`, the groups 0 and 1 would mean the caller's group and every process.
            let is_ours = process.group > 1 && !shared_groups.contains(&process.group);
            if is_ours { -process.group } else { process.id }
        };
        selected.iter().map(target).collect()
    }

    /// Returns the descendants in `scope` that should receive `signal`.
    fn select(&self, table: &[Process], scope: Scope, signal: Signal) -> Vec<Process> {
        let mut children: HashMap<i32, Vec<Process>> = HashMap::new();
        for process in table.iter().filter(|process| !self.unrelated.contains(&process.id)) {
            children.entry(process.parent).or_default().push(*process);
        }
        let mut selected = Vec::new();
        let mut pending = children.remove(&self.root).unwrap_or_default();
        while let Some(process) = pending.pop() {
            // A nested `lockctl` forwards signals itself, so its command would get them twice.
            if process.is_guardian && !matches!(signal, Signal::SIGKILL | Signal::SIGCONT) {
                continue;
            }
            pending.extend(children.remove(&process.id).unwrap_or_default());
            // Where daemons are spared, a nested guardian must survive to kill those below it.
            if scope == Scope::All || (process.session == self.session && !process.is_guardian) {
                selected.push(process);
            }
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(id: i32, parent: i32, group: i32, session: i32) -> Process {
        Process { id, parent, group, session, is_zombie: false, is_guardian: false }
    }

    /// Returns the targets below process 10, whose command is in session 5.
    fn targets(table: &[Process], scope: Scope, signal: Signal) -> Vec<Target> {
        let descendants = Descendants {
            root: 10,
            session: 5,
            unrelated: vec![99],
            is_complete: true,
            remembered: BTreeSet::new(),
        };
        descendants.targets(table, scope, signal).into_iter().collect()
    }

    #[test]
    fn group_is_signalled_only_if_all_its_members_are_descendants() {
        let table = [
            process(7, 5, 7, 5),
            process(11, 10, 7, 5),
            process(12, 11, 12, 5),
            process(13, 12, 12, 5),
            process(14, 10, 0, 0),
            process(15, 10, 1, 1),
            process(99, 10, 99, 5),
            process(100, 99, 100, 5),
        ];
        assert_eq!(targets(&table, Scope::All, Signal::SIGKILL), [-12, 11, 14, 15]);
        assert_eq!(targets(&table, Scope::Session, Signal::SIGKILL), [-12, 11]);
    }

    #[test]
    fn nested_command_gets_only_the_signals_that_its_lockctl_cannot_forward() {
        let guardian = Process { is_guardian: true, ..process(12, 11, 12, 5) };
        let table = [process(11, 10, 11, 5), guardian, process(13, 12, 13, 5)];
        assert_eq!(targets(&table, Scope::All, Signal::SIGTERM), [-11]);
        assert_eq!(targets(&table, Scope::All, Signal::SIGKILL), [-13, -12, -11]);
        assert_eq!(targets(&table, Scope::Session, Signal::SIGKILL), [-13, -11]);
    }
}
