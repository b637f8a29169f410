//! Finding and signalling the descendants of this process.

use std::collections::{BTreeSet, HashMap, HashSet};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpgid, getpgrp, getpid, getsid};

use super::process_table::{self, Process};
use super::protocol::Scope;

/// The first argument of `kill(2)`: a process ID, or a negated process group ID.
type Target = i32;

#[derive(Debug)]
pub(super) struct Descendants {
    root: i32,
    /// The command's session.
    session: i32,
    /// The group that this process started in, which must never be signalled as a whole.
    own_group: i32,
    /// The command, until it has exited.
    command: Option<i32>,
    /// The group that was created for the command, until it is empty.
    group: Option<i32>,
    /// The processes and groups that have been sent SIGTERM.
    terminated: HashSet<i32>,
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
            own_group: getpgrp().as_raw(),
            command: None,
            group: None,
            terminated: HashSet::new(),
            unrelated: Vec::new(),
            is_complete: super::adopt_orphans() && process_table::has_proc(),
            remembered: BTreeSet::new(),
        }
    }

    /// Leaves out the current children of this process, and their descendants.
    pub(super) fn exclude_current_children(&mut self) {
        let children = self.table().into_iter().filter(|one| one.parent == self.root);
        self.unrelated = children.map(|child| child.id).collect();
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Notes the command, which may be all that is known if the process table cannot be read.
    pub(super) fn add_command(&mut self, id: i32, group: Option<i32>) {
        self.command = Some(id);
        self.group = group;
        if !self.is_complete {
            self.remembered.extend([id].into_iter().chain(group.map(|group| -group)));
        }
    }

    pub(super) fn command(&self) -> Option<i32> {
        self.command
    }

    pub(super) fn remove_command(&mut self) {
        self.command = None;
    }

    /// Forgets the targets that are gone, before the system can reuse their IDs.
    pub(super) fn forget_dead(&mut self) {
        self.remembered.retain(|&target| exists(target));
        self.group.take_if(|group| !exists(-*group));
    }

    pub(super) fn any_alive(&mut self, scope: Scope) -> bool {
        if !self.is_complete {
            self.forget_dead();
            return !self.remembered.is_empty();
        }
        // A scan misses a process whose parent forks it and exits meanwhile, so confirm the result.
        (0..2).any(|_| !self.alive(scope).is_empty())
    }

    /// Returns the IDs of the live descendants in `scope`.
    pub(super) fn alive(&self, scope: Scope) -> BTreeSet<i32> {
        let selected = self.select(&self.table(), scope, Signal::SIGKILL).into_iter();
        selected.filter(|process| !process.is_zombie).map(|process| process.id).collect()
    }

    /// Reads the process table, and adds the descendants that it hides, as far as they can be
    /// found. With `hidepid`, `/proc` hides even a user's own processes if they have capabilities.
    fn table(&self) -> Vec<Process> {
        let mut table = process_table::read();
        let mut known: HashSet<i32> = table.iter().map(|process| process.id).collect();
        let unlisted_command = self.command.filter(|command| known.insert(*command));
        table.extend(unlisted_command.and_then(|id| process_table::hidden(id, self.root)));

        // A hidden process still appears among the children of a visible parent.
        let mut parents = Vec::from_iter(self.is_complete.then_some(self.root));
        while let Some(parent) = parents.pop() {
            for child in process_table::children(parent) {
                parents.push(child);
                let hidden = known.insert(child).then(|| process_table::hidden(child, parent));
                // Only this process is sure to reap its children. Those of other parents count as
                // zombies, so that nothing waits for them.
                let is_zombie = parent != self.root;
                table.extend(hidden.flatten().map(|process| Process { is_zombie, ..process }));
            }
        }

        // If the command's group exists but has no visible member, one entry stands in for it.
        let is_hidden = |id: &i32| exists(-id) && table.iter().all(|process| process.group != *id);
        if let Some(id) = self.group.filter(is_hidden) {
            table.push(Process {
                id,
                parent: self.root,
                group: id,
                session: self.session,
                is_zombie: false,
                is_guardian: false,
            });
        }

        table
    }

    /// Sends a signal to the descendants in `scope`, except for those in the group `skipped`.
    /// Returns whether there were any.
    pub(super) fn signal(&mut self, signal: Signal, scope: Scope, skipped: Option<Pid>) -> bool {
        let table = self.table();
        let selected = self.select(&table, scope, signal);
        let mut targets = self.targets(&table, &selected);
        targets.append(&mut self.remember(&targets));
        if signal == Signal::SIGTERM {
            self.note_terminated(&selected, &targets);
        }
        send(signal, &targets, skipped);
        selected.iter().any(|process| !process.is_zombie)
    }

    /// Sends SIGTERM to the descendants in `scope` that have not had one, and returns whether there
    /// were any. The children of a process that is still shutting down are left to it.
    pub(super) fn terminate(&mut self, scope: Scope) -> bool {
        let table = self.table();
        let mut selected = self.select(&table, scope, Signal::SIGTERM);

        // Parents come before their children, so one pass spares whole subtrees.
        let mut spared = self.terminated.clone();
        selected.retain(|process| {
            let is_spared = spared.contains(&process.id) || spared.contains(&process.parent);
            spared.extend(is_spared.then_some(process.id));
            !is_spared
        });

        let mut targets = self.targets(&table, &selected);
        let remembered = self.remember(&targets).into_iter();
        targets.extend(remembered.filter(|target| !self.terminated.contains(&target.abs())));
        self.note_terminated(&selected, &targets);

        // A stopped process cannot act on a request to end.
        send(Signal::SIGTERM, &targets, None);
        send(Signal::SIGCONT, &targets, None);

        let found_alive = selected.iter().any(|process| !process.is_zombie);
        found_alive || (!self.is_complete && !targets.is_empty())
    }

    /// Notes that the command has been sent SIGTERM on its own.
    pub(super) fn note_command_terminated(&mut self) {
        self.terminated.extend(self.command);
    }

    fn note_terminated(&mut self, selected: &[Process], targets: &BTreeSet<Target>) {
        self.terminated.extend(selected.iter().map(|process| process.id));
        self.terminated.extend(targets.iter().map(|target| target.abs()));
    }

    /// If not every descendant can be found again, notes these targets and returns all so far.
    fn remember(&mut self, targets: &BTreeSet<Target>) -> BTreeSet<Target> {
        if !self.is_complete {
            self.forget_dead();
            self.remembered.extend(targets);
        }
        self.remembered.clone()
    }

    /// Returns the targets for a signal. It prefers whole groups, because a signal to a group also
    /// reaches the members that were forked after the table was read.
    fn targets(&self, table: &[Process], selected: &[Process]) -> BTreeSet<Target> {
        let ids: HashSet<i32> = selected.iter().map(|process| process.id).collect();
        let others = table.iter().filter(|process| !ids.contains(&process.id));
        let shared_groups: HashSet<i32> =
            others.map(|process| process.group).chain([self.own_group]).collect();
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

fn exists(target: Target) -> bool {
    kill(Pid::from_raw(target), None).is_ok()
}

fn send(signal: Signal, targets: &BTreeSet<Target>, skipped: Option<Pid>) {
    for &target in targets {
        let group = match target {
            ..0 => Some(Pid::from_raw(-target)),
            _ => getpgid(Some(Pid::from_raw(target))).ok(),
        };
        let is_duplicate = target > 0 && group.is_some_and(|id| targets.contains(&-id.as_raw()));
        if !is_duplicate && (skipped.is_none() || group != skipped) {
            // An error means that the target is gone, or belongs to another user.
            let _ = kill(Pid::from_raw(target), signal);
        }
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
            own_group: 10,
            command: None,
            group: None,
            terminated: HashSet::new(),
            unrelated: vec![99],
            is_complete: true,
            remembered: BTreeSet::new(),
        };
        descendants.targets(table, &descendants.select(table, scope, signal)).into_iter().collect()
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
