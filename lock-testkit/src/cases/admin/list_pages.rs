//! Listings that are longer than one page (I2).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use lock_core::backend::{Attempt, Mode, Ttl};
use lock_core::{Capability, LockKey};

use crate::base::tier::Tier;
use crate::cases::key_space::similar_keys::is_rejected_key;
use crate::cases::support::read_pages::{Held, Listing};
use crate::cases::support::{each, grant, release, renew_for};
use crate::subject::Subject;
use crate::tracking::handle::Handle;

/// Every key has these characters, so a page token that contains a key has to cope with them.
const PREFIX: &str = "p :;%é/";

/// These sort differently by bytes, by a collation and once they are escaped.
const STEMS: [&str; 7] = ["K", "_", "k", "k/", "z", "é", "🔒"];

/// The first makes each name the start of the other two.
const ENDINGS: [&str; 3] = ["", "|,+&#", " é"];

/// The holders of each key.
type Locks = BTreeMap<String, Vec<Handle>>;

/// A listing is complete however many pages it takes, also if keys are released between its pages,
/// or if most pages have no held key.
///
/// Unless time is exact, the case only adds keys until they fill three pages.
pub(crate) async fn i2_a_listing_of_many_pages_is_complete(subject: &Subject) {
    if subject.lacks_optional(Capability::List) {
        return;
    }

    // These surround the prefix, and no page may stray into them.
    let ttl = Duration::from_hours(1).min(subject.ttls()[1]);
    let outside = ["a", "p", "p :;%é", "p :;%é0", "z"];
    let outside = outside.map(|name| subject.lock(&subject.key(name), ttl));
    each(outside.clone(), |lock| async move { grant(&lock).await }).await;

    let prefix = subject.key(PREFIX);
    let prefix = prefix.as_str();
    let mut locks = Locks::new();
    let mut count = 0;
    for size in sizes(subject, ttl) {
        locks.append(&mut hold(subject, count..size, ttl).await);
        count = size;
        let listing = expect(Listing::complete(subject, prefix).await);
        expect(listing.has_exactly(&owners(&locks)));
        if listing.pages() >= 3 {
            break;
        }
    }

    // A store that filters after it has cut a page must keep going.
    let held = owners(&locks);
    let last = last_keys(&locks);
    for key in &last {
        expect(expect(Listing::complete(subject, key).await).has_exactly(&held));
    }
    // On a server, the empty prefix would also list the keys of every other case.
    if subject.is_exact() {
        expect(expect(Listing::complete(subject, "").await).has_at_least(&held));
    }

    release_between_pages(subject, prefix, &mut locks, &last).await;
    expire_all_but(subject, &mut locks, &last).await;
    let listing = expect(Listing::complete(subject, prefix).await);
    expect(listing.has_at_least(&owners(&locks)).map_err(|why| {
        format!("{why}; most other keys have expired, and a short or empty page is not the last")
    }));

    let remaining = locks.into_values().flatten().chain(outside);
    each(remaining, |lock| async move { release(&lock).await }).await;
}

#[track_caller]
fn expect<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|why| panic!("guarantee I2: {why}"))
}

/// Returns the numbers of keys to try. The contract suggests a thousand per page.
fn sizes(subject: &Subject, ttl: Duration) -> Vec<usize> {
    let mut sizes = if subject.is_exact() { vec![] } else { vec![100, 400] };
    sizes.extend((!subject.is_exact() || Tier::current() != Tier::Full).then_some(1_200));
    sizes.extend((Tier::current() == Tier::Full).then_some(2_400));

    // A slow store gets fewer keys, so that the case ends in minutes and before its leases do.
    let time = Duration::from_secs(240).min(ttl / 2);
    let fits = time.as_nanos() / subject.latency().as_nanos().max(1);
    let fits = usize::try_from(fits).unwrap_or(usize::MAX).max(10);
    sizes.iter_mut().for_each(|size| *size = fits.min(*size));
    sizes.dedup();
    sizes
}

/// Acquires the keys with these numbers. Some get two holders, whom a page must not separate.
async fn hold(subject: &Subject, numbers: Range<usize>, ttl: Duration) -> Locks {
    let modes = subject.modes();
    let holders = numbers.flat_map(|number| {
        let ending = ENDINGS[number % ENDINGS.len()];
        let name = number / ENDINGS.len();
        let stem = STEMS[name % STEMS.len()];
        let key: LockKey = subject.key(&format!("{PREFIX}{stem}{name}{ending}"));

        let mode = modes.get(number % 5).copied().unwrap_or(Mode::Exclusive);
        let holders = if mode == Mode::Exclusive { 1 } else { 2 };
        (0..holders).map(move |_| subject.lock_in(mode, &key, ttl))
    });

    let max_len = subject.provider().info().max_key_len();
    let holders = holders.filter(|lock| lock.claim().key().as_str().len() <= max_len);
    let granted = each(holders, |lock| async move {
        match lock.try_acquire().await {
            Ok(Attempt::Granted(_)) => Some(lock),
            Err(error) if is_rejected_key(&error) => None,
            other => lock.failure().of("a grant", other),
        }
    });

    let mut locks = Locks::new();
    for lock in granted.await.into_iter().flatten() {
        locks.entry(lock.claim().key().to_string()).or_default().push(lock);
    }
    locks
}

fn owners(locks: &Locks) -> Held {
    let owner = |lock: &Handle| lock.claim().owner_token().fingerprint().as_u64();
    locks.iter().map(|(key, holders)| (key.clone(), holders.iter().map(owner).collect())).collect()
}

/// Returns the key that comes last by its bytes, and one that comes late once names are escaped.
fn last_keys(locks: &Locks) -> Vec<String> {
    let by_bytes = locks.keys().next_back();
    let escaped = locks.keys().rfind(|key| key.contains("/z"));
    by_bytes.into_iter().chain(escaped).cloned().collect()
}

/// Lists the keys, and releases half of each page, including its last key, before the next one.
async fn release_between_pages(
    subject: &Subject,
    prefix: &str,
    locks: &mut Locks,
    spared: &[String],
) {
    let held = owners(locks);
    let mut listing = Listing::new(subject, prefix);
    while let Some(keys) = expect(listing.next_page().await) {
        let keys = keys.iter().rev().step_by(2).filter(|key| !spared.contains(key));
        let holders = keys.filter_map(|key| locks.remove(key)).flatten();
        each(holders, |lock| async move { release(&lock).await }).await;
    }
    expect(listing.has_exactly(&held).map_err(|why| {
        format!(
            "{why}; keys of earlier pages were released meanwhile, which must not move a page \
             token, as it does an offset"
        )
    }));
}

/// Lets leases expire, which can leave their records in the store.
async fn expire_all_but(subject: &Subject, locks: &mut Locks, spared: &[String]) {
    let (kept, ending) =
        std::mem::take(locks).into_iter().partition(|(key, _)| spared.contains(key));
    *locks = kept;

    let ttl = Ttl::new(subject.units(1)).unwrap();
    let holders = Locks::into_values(ending).flatten();
    each(holders, |lock| async move { renew_for(&lock, ttl).await }).await;
    subject.outlast(ttl.as_duration()).await;
}
