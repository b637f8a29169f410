//! Who holds which keys, and ending a lock in place of its holder.

use std::io::{IsTerminal as _, Write as _, stderr, stdin};
use std::time::{Duration, SystemTime};

use leasehold::backend::Mode;
use leasehold::recipes::REMEMBERED;
use leasehold::{FencingToken, Holder, LockClient, LockKey, Occupancy};
use serde_json::{Value, json};

use crate::args::{ListArgs, ReleaseArgs};
use crate::end::{Failure, Result};
use crate::say;

/// The time between two looks at a key that is watched.
const STEP: Duration = Duration::from_secs(1);

/// How old a token of this project can be at most.
const OLDEST: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// Returns for how long a lock has been held. Most stores make their fencing tokens of the time, in
/// µs since 1970.
fn held_for(holder: &Holder) -> Option<Duration> {
    let granted = Duration::from_micros(holder.fencing()?.as_u64());
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let is_time = granted < now + Duration::from_secs(60) && granted + OLDEST > now;
    is_time.then(|| now.saturating_sub(granted))
}

fn mode(holder: &Holder) -> String {
    match holder.mode() {
        Mode::Exclusive => "exclusive".to_owned(),
        Mode::Shared => "shared".to_owned(),
        Mode::Permit { of } => format!("1 of {}", of.get()),
        other => other.to_string(),
    }
}

fn as_json(key: &str, occupancy: &Occupancy) -> Value {
    let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
    let holder = |holder: &Holder| {
        json!({
            "owner": holder.owner().to_string(),
            "note": holder.metadata().to_string(),
            "mode": mode(holder),
            "fencing_token": holder.fencing().map(FencingToken::as_u64),
            "held_for_s": seconds(held_for(holder)),
            "ends_in_s": seconds(holder.remaining()),
            "is_foreign": holder.is_foreign(),
        })
    };
    let holders: Vec<_> = occupancy.holders().iter().map(holder).collect();
    json!({ "key": key, "holders": holders, "live": occupancy.live(), "waiting": occupancy.waiting() })
}

fn rows(key: &str, occupancy: &Occupancy) -> Vec<Vec<String>> {
    let time = |time: Option<Duration>| time.map_or_else(|| "?".to_owned(), say::brief);
    let row = |holder: &Holder| {
        vec![
            printable(key),
            say::name(holder),
            mode(holder),
            time(held_for(holder)),
            time(holder.remaining()),
            holder.fencing().map_or_else(|| "-".to_owned(), |token| token.as_u64().to_string()),
        ]
    };
    occupancy.holders().iter().map(row).collect()
}

/// A key has no control characters, but may have others that change the terminal.
fn printable(key: &str) -> String {
    key.escape_debug().to_string().replace("\\'", "'").replace("\\\"", "\"")
}

const COLUMNS: [&str; 6] = ["KEY", "HOLDER", "MODE", "HELD FOR", "ENDS IN", "FENCING TOKEN"];

/// `lockctl inspect`
pub(crate) async fn inspect(locks: &LockClient, key: &str, json: bool) -> Result<u8> {
    let occupancy = locks.inspect(key).await?;
    if json {
        say::line(&as_json(key, &occupancy).to_string());
    } else if occupancy.is_free() {
        say::line(&format!("nobody holds `{}`", printable(key)));
    } else {
        say::table(&COLUMNS, &rows(key, &occupancy));
        let (live, listed) = (occupancy.live(), occupancy.holders().len());
        if live > listed {
            say::line(&format!("and {} more holders", live - listed));
        }
        if let Some(waiting @ 1..) = occupancy.waiting() {
            say::line(&format!("{waiting} waiting"));
        }
    }
    Ok(u8::from(occupancy.is_free()))
}

/// `lockctl list`
pub(crate) async fn list(locks: &LockClient, args: &ListArgs, json: bool) -> Result<u8> {
    let mut listing = locks.list(&*args.prefix);
    let mut found: Vec<(LockKey, Occupancy)> = Vec::new();
    let is_old = |occupancy: &Occupancy| {
        let shortest = args.held_longer_than.unwrap_or_default();
        occupancy
            .holders()
            .iter()
            .any(|holder| held_for(holder).is_none_or(|time| time >= shortest))
    };
    let is_work = |occupancy: &Occupancy| {
        let mut notes = occupancy.holders().iter().map(|holder| holder.metadata().as_bytes());
        args.all || notes.any(|note| note != REMEMBERED.as_bytes())
    };
    while let Some(mut page) = listing.next_page().await? {
        page.retain(|(_, occupancy)| is_old(occupancy) && is_work(occupancy));
        if json {
            page.iter().for_each(|(key, one)| say::line(&as_json(key.as_str(), one).to_string()));
        } else {
            found.extend(page);
        }
    }
    if json {
        return Ok(0);
    }
    found.sort_unstable_by(|(a, _), (b, _)| a.as_str().cmp(b.as_str()));
    if found.is_empty() {
        say::remark("no lock is held");
    } else {
        let rows: Vec<_> = found.iter().flat_map(|(key, one)| rows(key.as_str(), one)).collect();
        say::table(&COLUMNS, &rows);
    }
    Ok(0)
}

/// `lockctl watch`
pub(crate) async fn watch(locks: &LockClient, key: &str, json: bool) -> Result<u8> {
    let mut last: Option<Vec<_>> = None;
    loop {
        match locks.inspect(key).await {
            Ok(occupancy) => {
                let owners: Vec<_> = occupancy.holders().iter().map(Holder::owner).collect();
                if last.as_ref() != Some(&owners) {
                    let text = if json {
                        as_json(key, &occupancy).to_string()
                    } else {
                        let names: Vec<_> = occupancy.holders().iter().map(say::name).collect();
                        let names =
                            if names.is_empty() { "nobody".to_owned() } else { names.join(", ") };
                        let now = humantime::format_rfc3339_seconds(SystemTime::now());
                        format!("{now}  {names}")
                    };
                    if !say::try_line(&text) {
                        return Ok(0);
                    }
                }
                last = Some(owners);
            }
            Err(error) if error.is_unavailable() => say::note(&format!("{error:#}")),
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(STEP).await;
    }
}

/// `lockctl release --force`
pub(crate) async fn force(locks: &LockClient, args: &ReleaseArgs) -> Result<u8> {
    let token = args.fencing_token.and_then(FencingToken::new);
    let token = token.ok_or_else(|| Failure::usage("a fencing token is a positive number"))?;
    let occupancy = locks.inspect(&*args.key).await?;
    let Some(holder) = occupancy.holders().iter().find(|holder| holder.fencing() == Some(token))
    else {
        let message =
            format!("no holder of `{}` has the token {token}; nothing was changed", args.key);
        return Err(Failure::new(1, message));
    };
    if !args.yes {
        ask(&args.key, holder)?;
    }
    if !locks.revoke(&*args.key, token).await? {
        let message = format!("`{}` has passed on meanwhile; nothing was changed", args.key);
        return Err(Failure::new(1, message));
    }
    say::remark(&format!("ended the lock of {} on `{}`", say::name(holder), args.key));
    Ok(0)
}

/// Asks whether to go on.
fn ask(key: &str, holder: &Holder) -> Result<()> {
    if !stdin().is_terminal() {
        return Err(Failure::usage("nobody can be asked here; add `--yes`"));
    }
    let question = format!(
        "{} holds `{}`, and may still be at work. Others can have the lock then. Go on? [y/N] ",
        say::name(holder),
        printable(key)
    );
    let _ = write!(stderr(), "{question}");
    let mut answer = String::new();
    let _ = stdin().read_line(&mut answer);
    if matches!(answer.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::new(1, "nothing was changed"))
}
