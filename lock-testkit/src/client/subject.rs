//! `ClientSubject`: how the client suite starts a store, connects to it and injects faults.

use std::fmt;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use lock_core::backend::ProviderFactory;
use lock_core::registry::ProviderRegistry;
use lock_core::{LockProvider, Result};

use crate::base::pins::Pins;

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

pub(super) type Connected = Result<Arc<dyn LockProvider>>;

/// An async closure over the server and one argument, in a form that can be boxed.
trait Hook<S, A, T>: Send {
    /// Returns a future that does nothing until it is polled.
    fn call<'a>(&'a self, server: &'a S, argument: A) -> BoxFuture<'a, T>;
}

impl<S, A: 'static, T: 'static, F: AsyncFn(&S, A) -> T + Send> Hook<S, A, T> for F {
    fn call<'a>(&'a self, server: &'a S, argument: A) -> BoxFuture<'a, T> {
        Box::pin(async move { self(server, argument).await })
    }
}

type BoxHook<S, A = (), T = ()> = Box<dyn Hook<S, A, T>>;

fn boxed<S, T: 'static>(hook: impl AsyncFn(&S) -> T + Send + 'static) -> BoxHook<S, (), T> {
    Box::new(async move |server: &S, ()| hook(server).await)
}

fn connector<S: 'static, P: LockProvider>(
    connect: impl AsyncFn(&S) -> Result<P> + Send + 'static,
) -> BoxHook<S, (), Connected> {
    boxed(async move |server: &S| Ok(Arc::new(connect(server).await?) as Arc<dyn LockProvider>))
}

type UrlHook<S> = Box<dyn Fn(&S) -> String + Send>;

type AddressHook<S> = Box<dyn Fn(&S) -> Vec<SocketAddr> + Send>;

/// Describes a store to [`client_conformance!`](crate::client_conformance) and
/// [`slow_link_conformance!`](crate::slow_link_conformance).
///
/// `S` is whatever keeps the store alive during a case: a server process, a database, a temporary
/// directory. Each case starts its own, lends it to the hooks, and drops it at the end. Building
/// the subject must not start anything, because child processes build it too.
///
/// # Examples
///
/// ```
/// use lock_memory::MemoryProvider;
/// use lock_testkit::{ClientSubject, Pace, client_conformance};
///
/// client_conformance!(
///     memory,
///     Pace::Paused,
///     ClientSubject::new(async || MemoryProvider::new(), async |store| Ok(store.clone()))
/// );
/// # fn main() {}
/// ```
#[must_use = "a subject does nothing until it is passed to `client_conformance!`"]
pub struct ClientSubject<S> {
    start: BoxHook<(), (), S>,
    connect: BoxHook<S, (), Connected>,
    connect_distant: Option<BoxHook<S, (), Connected>>,
    cut: Option<BoxHook<S>>,
    close: Option<BoxHook<S>>,
    blackhole: Option<BoxHook<S>>,
    mute: Option<BoxHook<S, bool>>,
    stall: Option<BoxHook<S, (String, bool)>>,
    sessions: Option<(usize, BoxHook<S, (), usize>)>,
    url: Option<UrlHook<S>>,
    addresses: Option<AddressHook<S>>,
    connect_through: Option<BoxHook<S, Vec<SocketAddr>, Connected>>,
    renewal_round_trips: u32,
    pub(super) registry: ProviderRegistry,
    pub(super) pins: Pins,
    pub(super) load_divisor: u32,
}

impl<S: 'static> ClientSubject<S> {
    /// Creates a subject from a function that starts the store and one that connects to it.
    ///
    /// `start` runs once per case, on a runtime that keeps running until the case has ended, so it
    /// can spawn tasks such as a proxy. It may return a server that other cases use too, because
    /// every case prefixes its keys. `connect` may be called several times.
    pub fn new<P: LockProvider>(
        start: impl AsyncFn() -> S + Send + 'static,
        connect: impl AsyncFn(&S) -> Result<P> + Send + 'static,
    ) -> Self {
        Self {
            start: boxed(async move |(): &()| start().await),
            connect: connector(connect),
            connect_distant: None,
            cut: None,
            close: None,
            blackhole: None,
            mute: None,
            stall: None,
            sessions: None,
            url: None,
            addresses: None,
            connect_through: None,
            renewal_round_trips: 1,
            registry: ProviderRegistry::new(),
            pins: Pins::default(),
            load_divisor: 1,
        }
    }

    /// Sets how to close every connection of this case's providers from the server's side, as an
    /// idle timeout does.
    ///
    /// The connections must be closed when the hook returns, and those of other cases must stay
    /// open. The client's runtime is suspended meanwhile, so the next request is the first to find
    /// out.
    pub fn cut_with(mut self, cut: impl AsyncFn(&S) + Send + 'static) -> Self {
        self.cut = Some(boxed(cut));
        self
    }

    /// Like [`cut_with`](Self::cut_with), but the hook must close real sockets, and return only
    /// once the client's side has been told. [`Relay::cut`](crate::Relay::cut) does that.
    ///
    /// This enables a case in which the release of a lost lock follows such a disconnect. The
    /// provider must not take it for a lost response, which would hide the loss (guarantee G4).
    pub fn close_with(mut self, close: impl AsyncFn(&S) + Send + 'static) -> Self {
        self.close = Some(boxed(close));
        self
    }

    /// Sets how to make the open connections of this case's providers drop all traffic without
    /// closing, as a proxy that has lost its state does. New connections must work.
    pub fn blackhole_with(mut self, blackhole: impl AsyncFn(&S) + Send + 'static) -> Self {
        self.blackhole = Some(boxed(blackhole));
        self
    }

    /// Sets how to make the store stop responding to this case's providers, on new connections too
    /// (`true`), and how to make it respond again (`false`).
    pub fn mute_with(mut self, mute: impl AsyncFn(&S, bool) + Send + 'static) -> Self {
        self.mute = Some(Box::new(mute));
        self
    }

    /// Sets how to block all writes to a held key in the store (`true`), and how to unblock them
    /// (`false`).
    ///
    /// Block the key the way an operator would by accident, for example with an open transaction
    /// that has locked its row. The hook receives the key as the provider sees it. Its case also
    /// needs [`sessions_with`](Self::sessions_with).
    pub fn stall_with(mut self, stall: impl AsyncFn(&S, &str, bool) + Send + 'static) -> Self {
        let stall =
            async move |server: &S, (key, on): (String, bool)| stall(server, &key, on).await;
        self.stall = Some(Box::new(stall));
        self
    }

    /// Sets the documented maximum number of sessions of one provider, and how to count the
    /// sessions of this case's providers on the server.
    ///
    /// The count must include sessions that are still running after their client has closed them.
    pub fn sessions_with(
        mut self,
        max: usize,
        count: impl AsyncFn(&S) -> usize + Send + 'static,
    ) -> Self {
        self.sessions = Some((max, boxed(count)));
        self
    }

    /// Sets how to connect a provider whose round trips to the store take about 20 ms longer, for
    /// example through a proxy that delays every request.
    pub fn distant_with<P: LockProvider>(
        mut self,
        connect: impl AsyncFn(&S) -> Result<P> + Send + 'static,
    ) -> Self {
        self.connect_distant = Some(connector(connect));
        self
    }

    /// Sets the TCP addresses of the store's servers, and how to connect a provider through relays.
    ///
    /// The slow-link suite needs this hook. It starts a relay on a loopback port for each address,
    /// and passes theirs to `connect` in the same order.
    pub fn relayed_with<P: LockProvider>(
        mut self,
        addresses: impl Fn(&S) -> Vec<SocketAddr> + Send + 'static,
        connect: impl AsyncFn(&S, &[SocketAddr]) -> Result<P> + Send + 'static,
    ) -> Self {
        let connect = async move |server: &S, relays: Vec<SocketAddr>| {
            Ok(Arc::new(connect(server, &relays).await?) as Arc<dyn LockProvider>)
        };
        self.addresses = Some(Box::new(addresses));
        self.connect_through = Some(Box::new(connect));
        self
    }

    /// Sets how many round trips a renewal takes at most on an open connection, including any that
    /// prepare a statement. The default is one.
    pub fn renewal_round_trips(mut self, round_trips: u32) -> Self {
        self.renewal_round_trips = round_trips;
        self
    }

    /// Sets the URL at which child processes reach the store, and the factory that connects to it.
    ///
    /// The process cases need this hook. The URL reaches the children in an environment variable.
    pub fn url_with(
        mut self,
        factory: impl ProviderFactory,
        url: impl Fn(&S) -> String + Send + 'static,
    ) -> Self {
        self.registry = self.registry.replacing(factory);
        self.url = Some(Box::new(url));
        self
    }

    /// Divides the number of jobs, locks and rounds in the heavy cases, for a store that serves
    /// only hundreds of requests per second. `LOCK_TESTKIT_SCALE` multiplies them again, and
    /// `LOCK_TESTKIT_SOAK` turns the reduction off.
    pub fn reduce_load(mut self, divisor: u32) -> Self {
        self.load_divisor = divisor.max(1);
        self
    }

    /// Pins the cases that are skipped for lack of a feature, hook or capability, like
    /// [`Subject::pin_skips`](crate::Subject::pin_skips).
    pub fn pin_skips(mut self, list: &str) -> Self {
        self.pins = Pins::parse(list);
        self
    }

    pub(super) async fn start(self) -> Box<dyn Server> {
        Box::new(Started { server: self.start.call(&(), ()).await, subject: self })
    }
}

impl<S> fmt::Debug for ClientSubject<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSubject")
            .field("has_cut", &self.cut.is_some())
            .field("has_url", &self.url.is_some())
            .finish_non_exhaustive()
    }
}

/// A started subject without its type parameter, so that the cases are compiled only once.
///
/// A missing hook is `None`. The futures are lazy, so a case can check for its hooks up front.
pub(super) trait Server {
    fn connect(&self) -> BoxFuture<'_, Connected>;
    fn connect_distant(&self) -> Option<BoxFuture<'_, Connected>>;
    fn addresses(&self) -> Option<Vec<SocketAddr>>;
    /// Must be called only if there are [`addresses`](Self::addresses).
    fn connect_through(&self, relays: &[SocketAddr]) -> BoxFuture<'_, Connected>;
    fn renewal_round_trips(&self) -> u32;
    fn cut(&self) -> Option<BoxFuture<'_, ()>>;
    fn close(&self) -> Option<BoxFuture<'_, ()>>;
    fn blackhole(&self) -> Option<BoxFuture<'_, ()>>;
    fn mute(&self, on: bool) -> Option<BoxFuture<'_, ()>>;
    fn stall(&self, key: &str, on: bool) -> Option<BoxFuture<'_, ()>>;
    /// Returns the maximum and the current number of sessions.
    fn sessions(&self) -> Option<(usize, BoxFuture<'_, usize>)>;
    #[cfg_attr(not(all(unix, feature = "processes")), expect(dead_code, reason = "no children"))]
    fn url(&self) -> Option<String>;
}

struct Started<S> {
    server: S,
    subject: ClientSubject<S>,
}

impl<S> Server for Started<S> {
    fn connect(&self) -> BoxFuture<'_, Connected> {
        self.subject.connect.call(&self.server, ())
    }

    fn connect_distant(&self) -> Option<BoxFuture<'_, Connected>> {
        Some(self.subject.connect_distant.as_ref()?.call(&self.server, ()))
    }

    fn addresses(&self) -> Option<Vec<SocketAddr>> {
        self.subject.addresses.as_ref().map(|addresses| addresses(&self.server))
    }

    fn connect_through(&self, relays: &[SocketAddr]) -> BoxFuture<'_, Connected> {
        let connect = self.subject.connect_through.as_ref().expect("set with the addresses");
        connect.call(&self.server, relays.to_vec())
    }

    fn renewal_round_trips(&self) -> u32 {
        self.subject.renewal_round_trips
    }

    fn cut(&self) -> Option<BoxFuture<'_, ()>> {
        Some(self.subject.cut.as_ref()?.call(&self.server, ()))
    }

    fn close(&self) -> Option<BoxFuture<'_, ()>> {
        Some(self.subject.close.as_ref()?.call(&self.server, ()))
    }

    fn blackhole(&self) -> Option<BoxFuture<'_, ()>> {
        Some(self.subject.blackhole.as_ref()?.call(&self.server, ()))
    }

    fn mute(&self, on: bool) -> Option<BoxFuture<'_, ()>> {
        Some(self.subject.mute.as_ref()?.call(&self.server, on))
    }

    fn stall(&self, key: &str, on: bool) -> Option<BoxFuture<'_, ()>> {
        Some(self.subject.stall.as_ref()?.call(&self.server, (key.to_owned(), on)))
    }

    fn sessions(&self) -> Option<(usize, BoxFuture<'_, usize>)> {
        let (max, count) = self.subject.sessions.as_ref()?;
        Some((*max, count.call(&self.server, ())))
    }

    fn url(&self) -> Option<String> {
        self.subject.url.as_ref().map(|url| url(&self.server))
    }
}
