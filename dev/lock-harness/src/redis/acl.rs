//! The user `locks`, who has only the permissions that `docs/stores/redis.md` lists.

use super::{Server, VERSION};

/// The user's password.
pub const PASSWORD: &str = "s3cret-of-the-tests";

/// The user's permissions on a single server, including those for operators.
pub const ACL: &str = "~app:* resetchannels &app:* +evalsha +eval +mget +set +del +exists +pttl \
    +pexpire +time +info +select +zrange +zadd +zrem +zcard +zscore +hset +hget +hmget +hdel \
    +publish +subscribe +client|tracking +scan";

/// The changes to [`ACL`] in a cluster.
pub const CLUSTER_ACL: &str = "-publish -subscribe -select -client|tracking +spublish \
    +ssubscribe +sunsubscribe +cluster|slots +ping +asking";

/// The changes to [`ACL`] on a Redlock node.
pub const REDLOCK_ACL: &str = "-publish -subscribe -client|tracking +lastsave";

impl Server {
    /// Starts a server with the user `locks`.
    pub fn acl() -> Self {
        let server = Self::start();
        server.add_user("");
        server
    }

    /// Gives the user `locks` the permissions [`ACL`], followed by `changes`.
    pub fn add_user(&self, changes: &str) {
        let rules = rules(changes);
        let words = ["ACL", "SETUSER", "locks"].into_iter().chain(rules.iter().map(String::as_str));
        self.ok(&words.collect::<Vec<_>>());
    }

    /// Restarts the server with that user, who would otherwise be rejected until added again.
    pub fn start_again_with_user(&mut self, changes: &str) {
        self.start_again_with(&[vec!["--user".into(), "locks".into()], rules(changes)].concat());
    }
}

fn rules(changes: &str) -> Vec<String> {
    let before_7 = if *VERSION < (7, 0) { "+zrangebyscore" } else { "" };
    // Channel permissions came with 6.2, and revoking a subcommand with 7.0.
    let is_supported = |rule: &&str| {
        (*VERSION >= (6, 2) || !(rule.starts_with('&') || *rule == "resetchannels"))
            && (*VERSION >= (7, 0) || !(rule.starts_with('-') && rule.contains('|')))
    };
    let rules = format!("on >{PASSWORD} {ACL} {before_7} {changes}");
    rules.split_whitespace().filter(is_supported).map(str::to_owned).collect()
}
