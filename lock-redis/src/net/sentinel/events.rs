//! Receives the events of one sentinel.

use std::sync::Arc;
use std::time::Duration;

use lock_core::__private::locked;
use lock_core::{Error, ErrorKind, Result};
use redis::aio::MultiplexedConnection;
use redis::{Msg, ProtocolVersion, PushInfo, PushKind, RedisResult, Value};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::findings::denial;
use super::peers::{Followed, Roster};
use super::report::View;
use super::{Access, Address, Shared};
use crate::config::timeouts::Timeouts;
use crate::connect_error::explain_announced;
use crate::net::checks::unless_withheld;

const FAILOVER_BEGINS: &str = "+try-failover";
const MASTER_SWITCHED: &str = "+switch-master";
/// The stages of a failover. At the third, the sentinel in charge has seen the promotion.
const FAILOVER_EVENTS: [&str; 4] =
    [FAILOVER_BEGINS, "+elected-leader", "+failover-state-reconf-slaves", MASTER_SWITCHED];
/// A sentinel has appeared or moved, or a server or sentinel has gone or come back.
const PEER_EVENTS: [&str; 4] = ["+sentinel", "+sentinel-address-switch", "+sdown", "-sdown"];

/// How often a subscription is tested, and how long it may take to respond. TCP keepalive would
/// only show that a proxy in between is alive.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// A connection that receives one sentinel's events.
pub(super) struct Subscription {
    connection: MultiplexedConnection,
    /// Signals that the sentinel's view has changed, or that the connection has closed.
    changed: Arc<Notify>,
}

impl Subscription {
    pub(super) async fn open(shared: Arc<Shared>, host: Address, access: Access) -> Result<Self> {
        let client = shared.client(&host, &access, ProtocolVersion::RESP3)?;
        let changed = Arc::new(Notify::new());

        // The shared state will own a handle to this connection.
        let listener = Arc::downgrade(&shared);
        let signal = Arc::clone(&changed);
        let settings = shared.connection_settings().set_push_sender(move |push: PushInfo| {
            if push.kind == PushKind::Disconnection {
                signal.notify_one();
            } else if let Some((message, shared)) =
                Msg::from_push_info(push).zip(listener.upgrade())
            {
                shared.handle_event(&message, &signal);
            }
            Ok::<_, !>(())
        });

        let opened = client.get_multiplexed_async_connection_with_config(&settings).await;
        Ok(Self { connection: opened.map_err(explain_announced)?, changed })
    }

    /// Follows the sentinel until the connection has closed or gone silent.
    ///
    /// # Errors
    ///
    /// Fails if it cannot begin, with [`ErrorKind::Foreign`] if this is the wrong sentinel.
    pub(super) async fn listen(self, shared: &Shared, host: &Address) -> Result<()> {
        let followed = self.subscribe(shared).await.map_err(explain_announced)?;
        if !shared.sentinels.hosts.contains(host)
            && !Roster::new(&shared.attempts.borrow()).confirms(host, &followed.view)
        {
            let message = "that address leads to a different sentinel than the one announced";
            return Err(Error::new(ErrorKind::Foreign, message));
        }

        shared.record(host, followed);

        // Subscribing again now and then picks up a permission that has been granted since.
        loop {
            tokio::select! {
                () = until_silent(self.connection.clone()) => return Ok(()),
                _ = timeout(Timeouts::DENIED_BACKOFF, self.changed.notified()) => {}
            }
            let Ok(followed) = self.subscribe(shared).await else { return Ok(()) };
            shared.record(host, followed);
        }
    }

    /// Subscribes to the permitted channels and then requests the view, in one round trip.
    async fn subscribe(&self, shared: &Shared) -> RedisResult<Followed> {
        // One command for each, because a denied channel would fail the others.
        let mut commands = redis::pipe();
        for channel in FAILOVER_EVENTS.iter().chain(&PEER_EVENTS) {
            commands.cmd("SUBSCRIBE").arg(channel);
        }

        let mut connection = self.connection.clone();
        let (replies, view) = tokio::try_join!(
            biased;
            connection.send_packed_commands(&commands, 0, commands.len()),
            View::request(&self.connection, &shared.sentinels.service)
        )?;
        let is_denied = replies.iter().any(|reply| matches!(reply, Value::ServerError(_)));
        Ok(Followed { connection, view, is_denied })
    }
}

/// Returns once the sentinel has failed to answer a heartbeat.
async fn until_silent(mut connection: MultiplexedConnection) {
    // Unlike `PING`, this needs no permission.
    let hello = redis::cmd("HELLO").arg(3).clone();
    loop {
        tokio::time::sleep(HEARTBEAT).await;
        let reply = timeout(HEARTBEAT, hello.exec_async(&mut connection)).await;
        if !reply.is_ok_and(|reply| unless_withheld(reply).is_ok()) {
            return;
        }
    }
}

impl Shared {
    /// Publishes a sentinel's view, and ends the term if a failover began before the subscription.
    fn record(&self, host: &Address, followed: Followed) {
        if followed.is_denied {
            self.warn_once(host, &denial());
        }

        // In one step, so that every survey either takes this view into account or has its term ended.
        let latest = locked(&self.latest);
        let stage = followed.view.report.as_ref().and_then(|report| report.stage(latest.epoch));
        self.attempts.send_modify(|attempts| {
            let is_new = !matches!(attempts.insert(host.clone(), Ok(followed)), Some(Ok(_)));
            if is_new && stage.is_some() {
                self.terms.send_replace(());
            }
        });
    }

    /// Ends the term if the event is about a failover of this master, and signals a `changed` view.
    fn handle_event(&self, message: &Msg, changed: &Notify) {
        // One sentinel may monitor several masters, and announces its peers under any of them.
        let channel = message.get_channel_name();
        if PEER_EVENTS.contains(&channel) {
            return changed.notify_one();
        }

        // The text is `<name> <addresses>` for a switch, and otherwise `master <name> <address>`.
        let text = String::from_utf8_lossy(message.get_payload_bytes());
        let name = text.split(' ').nth(usize::from(channel != MASTER_SWITCHED));
        if name != Some(&self.sentinels.service) {
            return;
        }

        match channel {
            FAILOVER_BEGINS => locked(&self.latest).pause = None, // each gets the whole pause
            MASTER_SWITCHED => changed.notify_one(),
            _ => {}
        }
        self.terms.send_replace(());
    }
}
