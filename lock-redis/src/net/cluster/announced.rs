//! Recognizes a cluster whose seed nodes respond, but announce addresses that do not.

use lock_core::Result;
use lock_core::backend::Effect;
use lock_core::connection::Secrets;
use redis::Value;

use crate::config::RedisConfig;
use crate::config::ask::Question;
use crate::config::timeouts::Timeouts;
use crate::error::at;
use crate::net::shards::masters;

/// Fails if a seed node names its masters and none of them responds.
///
/// The driver drops its connections to the seeds once it has the slot map, and reports neither the
/// addresses in that map nor why it could not connect to them.
pub(super) async fn check(config: &RedisConfig, secrets: &Secrets) -> Result<()> {
    let mut slots = redis::pipe();
    slots.cmd("CLUSTER").arg("SLOTS");
    let limit = config.options().connect_timeout;
    let timeouts = Timeouts { connect: limit, response: limit };
    let question = Question { commands: &slots, login: secrets, secrets, timeouts };

    let Ok((seed, (reply,))) = config.ask::<(Value,)>(config.seeds(), &question).await else {
        return Ok(());
    };
    let masters = masters(&reply, &seed);
    if masters.is_empty() {
        return Ok(());
    }

    let Err(error) = config.ask::<Value>(&masters, &question).await else { return Ok(()) };
    let addresses: Vec<_> = masters.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    let hop = format!(
        "the cluster announces its masters as {} (see its `cluster-announce-*` settings), and \
         connecting to those addresses failed",
        addresses.join(", ")
    );
    Err(at(hop, &error).with_effect(Effect::NotApplied))
}
