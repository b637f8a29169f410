//! Showing who holds which keys.

use std::fmt::Write as _;
use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, SystemTime};

use leasehold::backend::Mode;
use leasehold::recipes::REMEMBERED;
use leasehold::{Holder, LockClient, LockKey, Occupancy};
use serde_json::{Value, json};

use crate::args::ListArgs;
use crate::end::Result;
use crate::signals::{Signals, exit_code, until_signal};
use crate::store::Store;
use crate::{say, table, text};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// A fencing token that seems older than this is a counter, not a timestamp.
pub(crate) const MAX_AGE: Duration = Duration::from_hours(10 * 365 * 24);

const COLUMNS: [&str; 6] = ["KEY", "HOLDER", "MODE", "HELD FOR", "ENDS IN", "FENCING TOKEN"];

/// `lockctl inspect`
pub(crate) async fn inspect(store: &Store, key: &str, json: bool) -> Result<u8> {
    let locks = store.connect_existing().await?;
    let occupancy = with_seats(&locks, key, locks.inspect(key).await?).await;
    if json {
        say::json(&to_json(store, key, &occupancy));
    } else if occupancy.is_free() {
        say::line(&text::redact(&format!("`{key}` is not held in {store}")));
    } else {
        table::print(&COLUMNS, &rows(key, &occupancy, stdout().is_terminal()));
        if let Some(waiting @ 1..) = occupancy.waiting() {
            say::line(&format!("{waiting} waiting"));
        }
    }
    Ok(u8::from(occupancy.is_free()))
}

/// Replaces permits that lack their seats with those of a listing, where PostgreSQL reports them.
async fn with_seats(locks: &LockClient, key: &str, found: Occupancy) -> Occupancy {
    if found.holder().is_some_and(|one| one.mode().limit().is_some() && one.seat().is_none())
        && let Ok(Some(page)) = locks.list(key).next_page().await
        && let Some((_, listed)) = page.into_iter().find(|(other, _)| other.as_str() == key)
    {
        return listed;
    }
    found
}

/// `lockctl list`
pub(crate) async fn list(store: &Store, args: &ListArgs, json: bool) -> Result<u8> {
    let mut listing = store.connect_existing().await?.list(&*args.prefix);
    let min_age = args.held_longer_than.unwrap_or_default();
    let is_old = |holder: &Holder| held_for(holder).is_none_or(|age| age >= min_age);

    // JSON is printed as the pages arrive. The table is sorted, so its rows are collected first.
    let mut found = Vec::new();
    let mut markers = 0;
    while say::is_open()
        && let Some(page) = listing.next_page().await?
    {
        for (key, occupancy) in page {
            if !occupancy.holders().iter().any(is_old) {
                continue;
            }
            if !args.all && is_marker(&key, &occupancy) {
                markers += 1;
            } else if json {
                say::json(&to_json(store, key.as_str(), &occupancy));
            } else {
                found.push((key, occupancy));
            }
        }
    }
    if json {
        return Ok(0);
    }

    found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    if !found.is_empty() {
        let is_terminal = stdout().is_terminal();
        let rows = found.iter().flat_map(|(key, held)| rows(key.as_str(), held, is_terminal));
        table::print(&COLUMNS, &rows.collect::<Vec<_>>());
    }
    say::remark(&summary(store, args, found.len(), markers));
    Ok(0)
}

fn summary(store: &Store, args: &ListArgs, keys: usize, markers: usize) -> String {
    let is_filtered = !args.prefix.is_empty() || args.held_longer_than.is_some();
    let matching = if is_filtered { "matching " } else { "" };
    let mut summary = match keys {
        0 => format!("no {matching}lock is held in {store}"),
        1 => format!("1 {matching}lock is held in {store}"),
        _ => format!("{keys} {matching}locks are held in {store}"),
    };

    if markers > 0 {
        let _ = write!(summary, "; job markers: {markers}, shown by `--all`");
    }
    if keys == 0 && args.prefix.contains('*') {
        summary += "; the argument is a prefix, so `*` is not a wildcard";
    }
    summary
}

/// Returns whether a key only records that a job has run. The note alone does not prove that,
/// because any holder can choose it.
pub(crate) fn is_marker(key: &LockKey, occupancy: &Occupancy) -> bool {
    let has_note = |holder: &Holder| holder.metadata().as_bytes() == REMEMBERED.as_bytes();
    let key = key.as_str();
    (key.contains("/done/") || key.contains("/fail/") || key.ends_with("/pause"))
        && occupancy.holders().iter().all(has_note)
}

/// `lockctl watch`
pub(crate) async fn watch(store: &Store, key: &str, json: bool) -> Result<u8> {
    // A signal is the usual way to stop, and must not skip closing the connection.
    let watched = until_signal(&mut Signals::new()?, print_changes(store, key, json)).await;
    watched.unwrap_or_else(|signal| Ok(exit_code(signal.as_raw())))
}

async fn print_changes(store: &Store, key: &str, json: bool) -> Result<u8> {
    let mut is_missing = store.is_missing();
    let mut locks = store.connect_existing().await?;
    let mut last = None;

    loop {
        match locks.inspect(key).await {
            Ok(occupancy) => {
                let owners: Vec<_> = occupancy.holders().iter().map(Holder::owner).collect();
                let state = Some((owners, occupancy.live()));
                if state != last {
                    print_change(store, key, &with_seats(&locks, key, occupancy).await, json);
                }
                last = state;
            }
            Err(error) if error.is_unavailable() => say::note(&format!("{error:#}")),
            Err(error) => return Err(error.into()),
        }

        if !say::is_open() {
            return Ok(0);
        }
        tokio::time::sleep(WATCH_INTERVAL).await;

        // Another process may have created the store's file in the meantime.
        if is_missing && !store.is_missing() {
            locks = store.connect().await?;
            is_missing = false;
        }
    }
}

fn print_change(store: &Store, key: &str, occupancy: &Occupancy, json: bool) {
    if json {
        return say::json(&to_json(store, key, occupancy));
    }
    let names = occupancy.holders().iter().map(say::name).chain(unlisted(occupancy));
    let names =
        if occupancy.is_free() { "nobody".into() } else { Vec::from_iter(names).join(", ") };
    say::line(&format!("{}  {names}", humantime::format_rfc3339_seconds(SystemTime::now())));
}

/// Mentions the holders beyond the number that a store reports.
fn unlisted(occupancy: &Occupancy) -> Option<String> {
    let count = occupancy.live().saturating_sub(occupancy.holders().len());
    (count > 0).then(|| format!("and {count} more holders"))
}

/// Returns how long a lock has been held. On most stores, the fencing token is the time of the
/// grant in microseconds since 1970.
fn held_for(holder: &Holder) -> Option<Duration> {
    if let Some(time) = holder.acquired_at() {
        return Some(time.elapsed().unwrap_or_default());
    }
    let granted = Duration::from_micros(holder.fencing()?.as_u64());
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let is_timestamp = granted < now + Duration::from_secs(60) && granted + MAX_AGE > now;
    is_timestamp.then(|| now.saturating_sub(granted))
}

fn mode(holder: &Holder) -> String {
    match holder.mode() {
        Mode::Permit { of } => format!("1 of {}", of.get()),
        other => other.to_string(),
    }
}

fn to_json(store: &Store, key: &str, occupancy: &Occupancy) -> Value {
    json!({
        "store": store.location(),
        "key": key,
        "holders": occupancy.holders().iter().map(holder_to_json).collect::<Vec<_>>(),
        "live": occupancy.live(),
        "waiting": occupancy.waiting(),
    })
}

fn holder_to_json(holder: &Holder) -> Value {
    let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
    let note = holder.metadata().as_bytes();
    let mut value = json!({
        "owner": holder.owner().to_string(),
        "note": String::from_utf8_lossy(note),
        "mode": mode(holder),
        "seat": holder.seat(),
        "fencing_token": holder.fencing(),
        "held_for_s": seconds(held_for(holder)),
        "ends_in_s": seconds(holder.remaining()),
        "is_foreign": holder.is_foreign(),
    });

    if str::from_utf8(note).is_err() {
        value["note_bytes"] = json!(note);
    }
    value
}

fn rows(key: &str, occupancy: &Occupancy, for_terminal: bool) -> Vec<Vec<String>> {
    let key = text::quote_key(key, for_terminal);
    let time = |time: Option<Duration>| time.map_or_else(|| "?".to_owned(), say::brief);
    let row = |holder: &Holder| {
        vec![
            key.clone(),
            say::name(holder),
            match holder.seat().zip(holder.mode().limit()) {
                Some((seat, limit)) => format!("seat {seat} of {limit}"),
                None => mode(holder),
            },
            time(held_for(holder)),
            time(holder.remaining()),
            holder.fencing().map_or_else(|| "-".to_owned(), |token| token.to_string()),
        ]
    };

    let rest = unlisted(occupancy).map(|rest| vec![key.clone(), rest]);
    occupancy.holders().iter().map(row).chain(rest).collect()
}
