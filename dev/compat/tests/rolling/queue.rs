//! The queue of MariaDB and SQLite: what it gains, and how it mixes with the newest release.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::process::{Running, peer_at};
use crate::store::{Kind, Store};
use crate::versions::{self, Version};

const SECONDS: &str = "10";

/// A process: its version, its URL, and whether it is a `reader` or a `writer`.
type Contender<'a> = (&'a Version, &'a str, &'a str);

/// Lets processes loop on one key, and returns their turns. Fails if two holders overlap or a
/// fencing token does not grow.
fn contend(label: &str, contenders: &[Contender<'_>]) -> Vec<u32> {
    let room = lock_harness::directory();
    let mut start = SystemTime::now().duration_since(UNIX_EPOCH).unwrap() + Duration::from_secs(2);
    let mut running = Vec::new();
    for (number, (version, url, mode)) in contenders.iter().enumerate() {
        start += Duration::from_millis(25); // keeps the readers out of step
        let name = number.to_string();
        let start = start.as_millis().to_string();
        let args = ["contend", &name, room.path().to_str().unwrap(), mode, &start, SECONDS];
        running.push(peer_at(version, url, &args));
    }
    let results = running.into_iter().map(Running::succeeds).map(|output| {
        let (turns, wait) = output.trim().split_once(' ').unwrap();
        (turns.parse::<u32>().unwrap(), wait.parse::<u32>().unwrap())
    });
    let (turns, waits): (Vec<_>, Vec<_>) = results.unzip();
    let index = jain(&turns);
    println!("{label}: turns {turns:?}, Jain's index {index:.4}, longest waits {waits:?} ms");
    turns
}

/// Returns Jain's fairness index, which is 1 for equal shares and 1/n if one takes everything.
fn jain(turns: &[u32]) -> f64 {
    let shares = turns.iter().map(|turns| f64::from(*turns));
    let (count, sum, squares) = shares.fold((0.0, 0.0, 0.0), |(count, sum, squares), share| {
        (count + 1.0, sum + share, squares + share * share)
    });
    sum * sum / (count * squares)
}

/// Measures each scenario without the queue too, for comparison. A process that exits can leave a
/// grant behind, so every run has a fresh store.
pub(crate) fn is_fair(kind: Kind) {
    let current = versions::current();
    let compare = |scenario: &str, modes: &[&str]| {
        let run = |queue: &str, url: fn(&Store) -> String| {
            let store = Store::start(kind);
            let url = url(&store);
            let contenders: Vec<_> = modes.iter().map(|mode| (current, &*url, *mode)).collect();
            contend(&format!("{scenario}, queue {queue}"), &contenders)
        };
        run("off", |store| store.url_with_queue("off"));
        run("on", Store::url)
    };
    let turns = compare("eight writers", &["writer"; 8]);
    assert!(jain(&turns) >= 0.99, "{turns:?}");

    let modes = ["reader", "reader", "reader", "reader", "writer"];
    let turns = compare("four readers and a writer", &modes);
    assert!(turns.iter().all(|one| 2 * turns[4] > *one), "the writer was starved: {turns:?}");
}

/// Runs the released version beside a current one, both polling and with the queue.
pub(crate) fn mixes(store: &Store, [released, current]: [&Version; 2]) {
    let url = store.url();
    let polling = store.url_with_queue("off");
    let sides = [(released, &*polling), (current, &*url)];

    // The current version's sample has a place in a queue.
    for ((writer, write_url), (reader, read_url)) in [(sides[0], sides[1]), (sides[1], sides[0])] {
        peer_at(writer, write_url, &["write-locks", &writer.name]).succeeds();
        peer_at(reader, read_url, &["check-locks", &writer.name]).succeeds();
    }

    // With pauses, the queue is often empty, so both versions get turns of every kind.
    let room = lock_harness::directory();
    let peers = [0, 1, 2, 3].map(|number| {
        let (version, url) = sides[number % 2];
        let name = number.to_string();
        peer_at(version, url, &["turns", &name, room.path().to_str().unwrap(), SECONDS, "60"])
    });
    let turns = peers.map(|peer| peer.succeeds().trim().parse::<u32>().unwrap());
    println!("turns of the least served kind: {turns:?} (released, current, released, current)");
    assert!(turns.iter().all(|turns| *turns >= 5), "a process was starved: {turns:?}");

    // Without pauses, exclusion still holds, but only those that queue are sure of their turns.
    let writers = [0, 0, 1, 1].map(|side| (sides[side].0, sides[side].1, "writer"));
    let turns = contend("two released writers that poll, and two current ones", &writers);
    assert!(turns.iter().sum::<u32>() > 0);

    let writers = [(released, &*url, "writer"), (current, &*url, "writer")].repeat(2);
    let turns = contend("the same with the queue in all four", &writers);
    assert!(jain(&turns) >= 0.9, "{turns:?}");
}
