//! Assembles the Lua scripts from one file per operation and a few shared files.
//!
//! There are two families of scripts, so that exclusive locks, the common case, do not pay for
//! readers and permits:
//!
//! | family | used for | storage |
//! |---|---|---|
//! | `acquire`, `renew`, `release`, `raise`, `hand_over` | exclusive locks | one string |
//! | `joint_acquire`, `joint_renew` and so on | readers and permits, which can share a key | one string for the key, plus a lease and a record per holder |
//!
//! A key can switch between the two kinds of holder at any time, so the acquire and release scripts
//! redirect the caller to the other family when necessary.
//!
//! Every script is idempotent for a given owner token, because drivers and proxies may resend a
//! command. Shared code is prepended to each script that needs it: `EVALSHA` scripts cannot import
//! each other, and Redis Functions would have to be installed on the server.

use std::time::Duration;

use lock_core::backend::{Busy, Release, Signal, Transfer};

use crate::net::call::Script;

/// A provider's scripts.
pub(crate) struct Scripts {
    pub(crate) acquire: Script,
    pub(crate) renew: Script,
    pub(crate) renew_batch: Script,
    pub(crate) apply_batch: Script,
    pub(crate) mark_node: Script,
    pub(crate) raise: Script,
    pub(crate) release: Script,
    pub(crate) hand_over: Script,
    pub(crate) inspect: Script,
    pub(crate) recall: Script,
    pub(crate) piece: Script,
    pub(crate) value: Script,
    pub(crate) joint_acquire: Script,
    pub(crate) joint_renew: Script,
    pub(crate) joint_release: Script,
    pub(crate) joint_raise: Script,
    pub(crate) joint_hand_over: Script,
}

impl Scripts {
    /// Builds the scripts, which keep a key's last fencing token for `fencing_ttl` after its lease.
    /// Each is assembled when it is first used.
    pub(crate) fn lazy(fencing_ttl: Duration) -> Self {
        Self::new(fencing_ttl, |_| {})
    }

    /// Like [`lazy`](Self::lazy), but assembles them now. On a quorum, one request would otherwise
    /// do that for every node, which in a debug build takes much of the node timeout.
    pub(crate) fn eager(fencing_ttl: Duration) -> Self {
        Self::new(fencing_ttl, Script::assemble)
    }

    fn new(fencing_ttl: Duration, prepare: fn(&Script)) -> Self {
        // Constants are substituted as literals, since a Lua local captured by a closure is
        // allocated on every call.
        let constants = [
            ("FENCE_OUTLIVES", fencing_ttl),
            ("TOMBSTONE", Release::TOMBSTONE),
            ("CONFIRM_WINDOW", Signal::CONFIRM_WINDOW),
            ("CONTESTED", Busy::CONTESTED),
            ("UNBROKEN", Transfer::LONGEST_UNBROKEN),
            ("BREAK", Transfer::BREAK),
        ];

        let script = |parts: &[&'static str]| {
            let parts = parts.to_vec();
            let assemble = move || {
                constants.iter().fold(parts.join("\n"), |text, (name, time)| {
                    text.replace(name, &time.as_millis().to_string())
                })
            };
            #[cfg(test)]
            let assemble = super::injection::inject(assemble());
            let script = Script::new(assemble);
            prepare(&script);
            script
        };

        Self {
            acquire: script(&[FENCE, MARK, QUEUE, include_str!("scripts/acquire.lua"), REFUSE]),
            renew: script(&[RENEW]),
            renew_batch: script(&[
                "local function renew(KEYS, ARGV)",
                RENEW,
                "end",
                "local function joint_renew(KEYS, ARGV)",
                FENCE,
                HOLDERS,
                JOINT_RENEW,
                "end",
                include_str!("scripts/renew_batch.lua"),
            ]),
            apply_batch: script(&[FENCE, MARK, include_str!("scripts/apply_batch.lua")]),
            mark_node: script(&[FENCE, MARK, include_str!("scripts/mark_node.lua")]),
            raise: script(&[FENCE, include_str!("scripts/raise.lua")]),
            release: script(&[FENCE, QUEUE, include_str!("scripts/release.lua")]),
            hand_over: script(&[FENCE, QUEUE, include_str!("scripts/hand_over.lua")]),
            inspect: script(&[include_str!("scripts/inspect.lua")]),
            recall: script(&[FENCE, include_str!("scripts/recall.lua")]),
            piece: script(&[FENCE, include_str!("scripts/piece.lua")]),
            value: script(&[include_str!("scripts/value.lua")]),
            joint_acquire: script(&[
                FENCE,
                MARK,
                QUEUE,
                HOLDERS,
                include_str!("scripts/joint_acquire.lua"),
                REFUSE,
            ]),
            joint_renew: script(&[FENCE, HOLDERS, JOINT_RENEW]),
            joint_release: script(&[
                FENCE,
                QUEUE,
                HOLDERS,
                include_str!("scripts/joint_release.lua"),
            ]),
            joint_raise: script(&[FENCE, HOLDERS, include_str!("scripts/joint_raise.lua")]),
            joint_hand_over: script(&[
                FENCE,
                QUEUE,
                HOLDERS,
                include_str!("scripts/joint_hand_over.lua"),
            ]),
        }
    }
}

const RENEW: &str = include_str!("scripts/renew.lua");
const JOINT_RENEW: &str = include_str!("scripts/joint_renew.lua");
const FENCE: &str = include_str!("scripts/fence.lua");
const MARK: &str = include_str!("scripts/mark.lua");
const QUEUE: &str = include_str!("scripts/queue.lua");
const HOLDERS: &str = include_str!("scripts/holders.lua");
const REFUSE: &str = include_str!("scripts/refuse.lua");
