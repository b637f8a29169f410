//! The hooks of a `Subject`: actions on the store that the backend traits do not offer.

use std::sync::Arc;

use lock_core::LockKey;

use super::Subject;
use super::hook::{Foreign, Hook};
use crate::relay::Relay;

impl Subject {
    /// Sets a hook that expires a lease immediately, so that cases and schedules do not have to
    /// wait for its TTL.
    #[must_use]
    pub fn expire_with<F, E>(mut self, expire: F) -> Self
    where
        F: Fn(LockKey) -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.expire = Some(Hook::new(expire));
        self
    }

    /// Sets hooks that write foreign data to the location where a key's lock would be stored, and
    /// read it back.
    ///
    /// The cases for guarantee X1 need these hooks.
    ///
    /// * `plant` replaces whatever is stored for the key. It returns `true`, or `false` if the
    ///   store cannot hold this kind of data.
    /// * `read` returns everything stored for the key as text, which the cases compare before and
    ///   after a request. The text should show whether the data expires, but not the remaining
    ///   time.
    ///
    /// # Examples
    ///
    /// This store is a map in which a lock is a string that starts with `lock:`.
    ///
    /// ```
    /// use lock_testkit::{Foreign, Subject};
    /// use std::collections::HashMap;
    /// use std::sync::{Arc, Mutex};
    ///
    /// # let provider = lock_memory::MemoryProvider::new();
    /// let rows: Arc<Mutex<HashMap<String, String>>> = Arc::default();
    /// let planting = Arc::clone(&rows);
    /// let reading = rows;
    /// let subject = Subject::new(provider).plant_with(
    ///     move |key, foreign| {
    ///         let value = if foreign == Foreign::Data { "[1, 2]" } else { "lock:theirs" };
    ///         planting.lock().unwrap().insert(key.to_string(), value.to_owned());
    ///         async { true }
    ///     },
    ///     move |key| {
    ///         let found = reading.lock().unwrap().get(key.as_str()).cloned();
    ///         async { found }
    ///     },
    /// );
    /// ```
    #[must_use]
    pub fn plant_with<P, E, R, O>(mut self, plant: P, read: R) -> Self
    where
        P: Fn(LockKey, Foreign) -> E + Send + Sync + 'static,
        E: Future<Output = bool> + Send + 'static,
        R: Fn(LockKey) -> O + Send + Sync + 'static,
        O: Future<Output = Option<String>> + Send + 'static,
    {
        self.hooks.plant = Some(Hook::new(move |(key, foreign)| plant(key, foreign)));
        self.hooks.read = Some(Hook::new(read));
        self
    }

    /// Sets [`cut_with`](Self::cut_with), [`mute_with`](Self::mute_with) and
    /// [`refuse_with`](Self::refuse_with) to the faults of a relay, and keeps it running until the
    /// case ends.
    ///
    /// All of the subject's providers must connect through this relay.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_testkit::{Relay, Subject};
    /// # use std::net::SocketAddr;
    /// # async fn connect(_: SocketAddr) -> lock_memory::MemoryProvider { unimplemented!() }
    ///
    /// async fn subject(server: SocketAddr) -> Subject {
    ///     let relay = Relay::start([server]);
    ///     let address = relay.addresses()[0];
    ///     Subject::new(connect(address).await).another(connect(address).await).relayed_by(relay)
    /// }
    /// ```
    #[must_use]
    pub fn relayed_by(self, relay: Relay) -> Self {
        let relay = Arc::new(relay);
        let cutting = Arc::clone(&relay);
        let muting = Arc::clone(&relay);
        self.cut_with(move || {
            let relay = Arc::clone(&cutting);
            async move { relay.cut().await }
        })
        .mute_with(move |on| {
            muting.mute(on);
            async {}
        })
        .refuse_with(move |on| {
            let relay = Arc::clone(&relay);
            async move { relay.refuse(on).await }
        })
    }

    /// Sets a hook that closes all connections between the provider and its store.
    ///
    /// The provider may reconnect immediately. The cases check that errors correctly report whether
    /// a request took effect, and that waiters are still notified afterwards.
    #[must_use]
    pub fn cut_with<F, E>(mut self, cut: F) -> Self
    where
        F: Fn() -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.cut = Some(Hook::new(move |()| cut()));
        self
    }

    /// Sets a hook that makes the store stop responding (`true`) or resume (`false`).
    ///
    /// While the store is muted, connections stay open but no response arrives, as with a frozen
    /// server or a network that drops packets.
    #[must_use]
    pub fn mute_with<F, E>(mut self, mute: F) -> Self
    where
        F: Fn(bool) -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.mute = Some(Hook::new(mute));
        self
    }

    /// Sets a hook that takes the store down (`true`) or brings it back with its data intact
    /// (`false`).
    ///
    /// While the store is down, it rejects connections and requests.
    #[must_use]
    pub fn refuse_with<F, E>(mut self, refuse: F) -> Self
    where
        F: Fn(bool) -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.refuse = Some(Hook::new(refuse));
        self
    }

    /// Sets a hook that revokes (`true`) or restores (`false`) the permissions of the provider's
    /// user.
    #[must_use]
    pub fn deny_with<F, E>(mut self, deny: F) -> Self
    where
        F: Fn(bool) -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.deny = Some(Hook::new(deny));
        self
    }

    /// Sets a hook that blocks (`true`) or unblocks (`false`) all requests for one key, for example
    /// by locking its row.
    ///
    /// Do not set this hook if the store processes requests in order over a single connection,
    /// because requests for other keys would block too.
    #[must_use]
    pub fn stall_with<F, E>(mut self, stall: F) -> Self
    where
        F: Fn(LockKey, bool) -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.stall = Some(Hook::new(move |(key, on)| stall(key, on)));
        self
    }

    /// Sets a hook that makes the store lose all of the provider's data, like a restart without
    /// persistence. The store's clock must keep running.
    ///
    /// The cases check that fencing tokens keep increasing (guarantee F1) and that holders detect
    /// the loss (guarantee G2).
    #[must_use]
    pub fn lose_data_with<F, E>(mut self, lose_data: F) -> Self
    where
        F: Fn() -> E + Send + Sync + 'static,
        E: Future<Output = ()> + Send + 'static,
    {
        self.hooks.lose_data = Some(Hook::new(move |()| lose_data()));
        self
    }

    /// Sets a hook that counts resources that must not leak, such as connections in use,
    /// subscriptions and queue entries.
    ///
    /// The cases check that the count returns to its earlier value, so leave out anything that
    /// lingers by design: tombstones, fencing counters and idle pool connections.
    ///
    /// # Examples
    ///
    /// ```
    /// use lock_memory::MemoryProvider;
    /// use lock_testkit::Subject;
    ///
    /// let store = MemoryProvider::new();
    /// let counted = store.clone();
    /// let subject = Subject::new(store).count_with(move || {
    ///     let waiting = counted.waiters("k"); // a real hook counts all keys
    ///     async move { waiting }
    /// });
    /// ```
    #[must_use]
    pub fn count_with<F, E>(mut self, resources: F) -> Self
    where
        F: Fn() -> E + Send + Sync + 'static,
        E: Future<Output = usize> + Send + 'static,
    {
        self.hooks.resources = Some(Hook::new(move |()| resources()));
        self
    }
}

/// Hook accessors for the cases. They skip the case if the hook is missing.
impl Subject {
    pub(crate) fn plant(&self) -> Option<&Hook<(LockKey, Foreign), bool>> {
        self.given("plant_with", self.hooks.plant.as_ref())
    }

    pub(crate) fn read(&self) -> Option<&Hook<LockKey, Option<String>>> {
        self.given("plant_with", self.hooks.read.as_ref())
    }

    pub(crate) fn cut(&self) -> Option<&Hook<()>> {
        self.given("cut_with", self.hooks.cut.as_ref())
    }

    pub(crate) fn mute(&self) -> Option<&Hook<bool>> {
        self.given("mute_with", self.hooks.mute.as_ref())
    }

    pub(crate) fn refuse(&self) -> Option<&Hook<bool>> {
        self.given("refuse_with", self.hooks.refuse.as_ref())
    }

    pub(crate) fn deny(&self) -> Option<&Hook<bool>> {
        self.given("deny_with", self.hooks.deny.as_ref())
    }

    pub(crate) fn stall(&self) -> Option<&Hook<(LockKey, bool)>> {
        self.given("stall_with", self.hooks.stall.as_ref())
    }

    pub(crate) fn lose_data(&self) -> Option<&Hook<()>> {
        self.given("lose_data_with", self.hooks.lose_data.as_ref())
    }

    pub(crate) fn count(&self) -> Option<&Hook<(), usize>> {
        self.given("count_with", self.hooks.resources.as_ref())
    }

    /// Like [`count`](Self::count), for cases that can also run without it.
    pub(crate) fn count_if_given(&self) -> Option<&Hook<(), usize>> {
        self.hooks.resources.as_ref()
    }

    pub(crate) fn cut_if_given(&self) -> Option<&Hook<()>> {
        self.hooks.cut.as_ref()
    }

    pub(crate) fn lose_data_if_given(&self) -> Option<&Hook<()>> {
        self.hooks.lose_data.as_ref()
    }

    /// Returns the hooks that make requests fail, if the subject has any.
    pub(crate) fn failure_hooks(&self) -> impl Iterator<Item = &Hook<bool>> {
        [&self.hooks.deny, &self.hooks.refuse].into_iter().flatten()
    }

    pub(super) fn given<T>(&self, name: &str, hook: Option<T>) -> Option<T> {
        if hook.is_none() {
            self.unsupported(format!("it needs `Subject::{name}`"));
        }
        hook
    }
}
