//! The sweep that deletes idle records.

use std::time::Duration;

use lock_core::backend::Mode::Exclusive;
use tokio::time::{Instant, sleep};

use crate::server::{DAY, Server};

/// Runs a process that uses one new key, and lets its sweep finish.
async fn run_once(server: &Server, key: &str) {
    server.connect(0).cycle(key, Exclusive).await;
    sleep(Duration::from_millis(1)).await;
}

fn count(server: &Server, prefix: &str) -> usize {
    server.state().rows.keys().filter(|name| name.starts_with(prefix)).count()
}

/// The idle records sort between many that are in use, with and without a long common prefix.
///
/// Covers G5.
#[tokio::test(start_paused = true)]
async fn short_lived_processes_delete_idle_records() {
    fastrand::seed(1);
    for (prefix, in_use) in [("", 200), ("job-done-", 600)] {
        let server = Server::start();
        for number in 0..20 {
            run_once(&server, &format!("{prefix}idle{number}")).await;
        }
        sleep(2 * DAY).await;
        let idle = std::mem::take(&mut server.state().rows);
        for number in 0..in_use {
            run_once(&server, &format!("{prefix}held{number}")).await;
        }
        server.state().rows.extend(idle);

        for number in 0..300 {
            run_once(&server, &format!("{prefix}new{number}")).await;
        }
        assert_eq!(count(&server, &format!("{prefix}idle")), 0);
        assert_eq!(count(&server, ""), in_use + 300);
    }
}

/// Covers G5.
#[tokio::test(start_paused = true)]
async fn a_long_lived_process_deletes_records_as_fast_as_it_creates_them() {
    let server = Server::start();
    let client = server.connect(0);
    for number in 0..2_000 {
        client.cycle(&format!("key-{number}"), Exclusive).await;
        sleep(DAY / 10).await;
    }
    assert!(count(&server, "") < 200, "{} records", count(&server, ""));
}

/// Covers F1.
#[tokio::test(start_paused = true)]
async fn a_record_outlives_a_fencing_token_that_is_ahead_of_the_clock() {
    for is_from_older_version in [false, true] {
        let server = Server::start();
        server.state().wall_at_boot += 30 * DAY;
        server.connect(0).cycle("k", Exclusive).await;
        server.state().wall_at_boot -= 30 * DAY;
        let before = server.connect(0).cycle("k", Exclusive).await;
        // The sweep in the release of 2026-12-25 went by this column alone.
        assert!(server.state().rows["k"].idle_from > 30 * DAY);
        if is_from_older_version {
            server.state().rows.get_mut("k").unwrap().idle_from = DAY;
        }

        sleep(2 * DAY).await;
        run_once(&server, "first").await;
        assert_eq!(count(&server, "k"), 1);

        sleep(30 * DAY).await;
        run_once(&server, "second").await;
        assert_eq!(count(&server, "k"), 0);
        assert!(server.connect(0).cycle("k", Exclusive).await > before);
    }
}

/// Covers X1.
#[tokio::test(start_paused = true)]
async fn unreadable_records_are_not_deleted() {
    let server = Server::start();
    run_once(&server, "foreign").await;
    server.state().rows.get_mut("foreign").unwrap().record = b"[1, 2]".to_vec();
    sleep(2 * DAY).await;
    run_once(&server, "k").await;
    assert_eq!(count(&server, "foreign"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_hanging_sweep_delays_no_lock_and_no_later_sweep() {
    let server = Server::start();
    let client = server.connect(0);
    server.state().scans_hang = true;
    let began = Instant::now();
    for number in 0..100 {
        client.cycle(&format!("old-{number}"), Exclusive).await;
    }
    assert_eq!(began.elapsed(), Duration::ZERO);

    sleep(2 * DAY).await;
    server.state().scans_hang = false;
    for number in 0..300 {
        client.cycle(&format!("new-{number}"), Exclusive).await;
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(count(&server, "old"), 0);
}

/// Covers I2.
#[tokio::test(start_paused = true)]
async fn unreadable_record_is_left_out_of_a_listing_and_stays_unusable() {
    let server = Server::start();
    let client = server.connect(0);
    for key in ["damaged", "later", "sound"] {
        client.hold(key, Exclusive).await;
    }
    for (name, record) in [("damaged", r#"{"format":1}"#), ("later", r#"{"format":2}"#)] {
        server.state().rows.get_mut(name).unwrap().record = record.into();
    }
    let locks = lock_core::LockClient::new(client.provider);
    let page = locks.list("").next_page().await.unwrap().unwrap();
    assert_eq!(Vec::from_iter(page.iter().map(|(key, _)| key.as_str())), ["sound"]);
    for key in ["damaged", "later"] {
        assert!(!locks.lock(key).try_acquire().await.unwrap_err().is_held_by_another());
    }
}
