//! One process of a rolling deployment. It uses only what the released version offers.
//!
//! * `rolling URL FOLDER turns NAME SECONDS` takes turns at a few keys, and prints their number.
//! * `rolling URL FOLDER leave NAME` leaves locks behind for another process.
//! * `rolling URL FOLDER take NAME` takes them over.
//!
//! The processes of one test share the folder. The files in it show who is inside.

mod room;

use std::error::Error;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use lock_core::registry::ProviderRegistry;
use lock_core::{LockClient, LockGuard, OwnerToken};

use room::Room;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// How long a holder stays.
const HOLD: Duration = Duration::from_millis(2);

/// The largest number of permits at a time.
const SEATS: u32 = 2;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match work(&arguments).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{}: {error:#}", arguments.get(3).map_or("rolling", String::as_str));
            ExitCode::FAILURE
        }
    }
}

async fn work(arguments: &[String]) -> Result {
    let [url, folder, what, name, rest @ ..] = arguments else {
        return Err("too few words".into());
    };
    let registry = ProviderRegistry::new()
        .register(lock_redis::factory())?
        .register(lock_postgres::factory())?;
    let locks = registry.connect(url).await?;
    let folder = PathBuf::from(folder);
    match (what.as_str(), rest) {
        ("turns", [seconds]) => {
            let end = Instant::now() + Duration::from_secs(seconds.parse()?);
            let turns = turns(&locks, &Room::new(folder, name), end).await?;
            println!("{turns}");
            Ok(())
        }
        ("leave", []) => leave(&locks, folder, name).await,
        ("take", []) => take(&locks, folder, name).await,
        _ => Err("unknown words".into()),
    }
}

/// Writes, reads and occupies a seat until the time is over. Returns the number of turns of the
/// kind that had the fewest.
async fn turns(locks: &LockClient, room: &Room, end: Instant) -> Result<u32> {
    let writing = async {
        let mut turns = 0;
        while Instant::now() < end {
            let guard = locks.lock("rolling/page").acquire().await?;
            let inside = room.write(token(&guard)?)?;
            tokio::time::sleep(HOLD).await;
            drop(inside);
            guard.release().await?;
            turns += 1;
        }
        Result::Ok(turns)
    };
    let reading = async {
        let mut turns = 0;
        while Instant::now() < end {
            let guard = locks.lock("rolling/page").shared().acquire().await?;
            let inside = room.read(token(&guard)?)?;
            tokio::time::sleep(HOLD).await;
            drop(inside);
            guard.release().await?;
            turns += 1;
        }
        Result::Ok(turns)
    };
    let sitting = async {
        let mut turns = 0;
        while Instant::now() < end {
            let guard = locks.semaphore("rolling/seats", SEATS).acquire().await?;
            let inside = room.sit(guard.seat().ok_or("a permit has no seat")?, token(&guard)?)?;
            tokio::time::sleep(HOLD).await;
            drop(inside);
            guard.release().await?;
            turns += 1;
        }
        Result::Ok(turns)
    };
    let (written, read, sat) = tokio::try_join!(writing, reading, sitting)?;
    Ok(written.min(read).min(sat))
}

fn token(guard: &LockGuard) -> Result<u64> {
    Ok(guard.fencing_token().ok_or("a grant has no fencing token")?.as_u64())
}

/// Leaves an exclusive lock, a reader and a permit behind. Writes what the next process must know.
async fn leave(locks: &LockClient, folder: PathBuf, name: &str) -> Result {
    let acquisitions = [
        ("alone", locks.lock("left/alone")),
        ("shared", locks.lock("left/shared").shared()),
        ("permit", locks.semaphore("left/permit", SEATS)),
    ];
    for (kind, acquisition) in acquisitions {
        let guard = acquisition.ttl(Duration::from_secs(60)).metadata(name).acquire().await?;
        let fencing = token(&guard)?;
        let owner = guard.detach().await;
        fs::write(folder.join(kind), format!("{name}\n{fencing}\n{}", owner.expose()))?;
    }
    Ok(())
}

/// Finds the locks that another process has left, as that process described them, and takes them
/// over.
async fn take(locks: &LockClient, folder: PathBuf, name: &str) -> Result {
    for kind in ["alone", "shared", "permit"] {
        let text = fs::read_to_string(folder.join(kind))?;
        let [author, fencing, owner] = text.split('\n').collect::<Vec<_>>()[..] else {
            return Err("the description is incomplete".into());
        };
        let (fencing, owner) = (fencing.parse::<u64>()?, owner.parse::<OwnerToken>()?);
        let key = format!("left/{kind}");

        let found = locks.inspect(key.as_str()).await?;
        let holder = found.holder().ok_or("the lock is gone")?;
        if holder.metadata().as_bytes() != author.as_bytes() {
            return Err(format!("{kind}: {name} reads other metadata").into());
        }
        if holder.fencing().map(|token| token.as_u64()) != Some(fencing) {
            return Err(format!("{kind}: {name} reads another fencing token").into());
        }
        match locks.lock(key.as_str()).try_acquire().await {
            Err(error) if error.is_held_by_another() => {}
            other => return Err(format!("{kind}: held by two: {other:?}").into()),
        }

        let again = || match kind {
            "alone" => locks.lock(key.as_str()),
            "shared" => locks.lock(key.as_str()).shared(),
            _ => locks.semaphore(key.as_str(), SEATS),
        };
        let guard = again().owner_token(owner).resume().await?;
        guard.release().await?;
        let next = again().acquire().await?;
        if token(&next)? <= fencing {
            return Err(format!("{kind}: the fencing token has not grown").into());
        }
        next.release().await?;
    }
    Ok(())
}
