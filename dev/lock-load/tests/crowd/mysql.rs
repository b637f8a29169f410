//! Crowds on MariaDB or MySQL, whose server a line of waiting sessions can bring down.
//!
//! The harness kills a server that has too many threads.

use std::thread;
use std::time::{Duration, Instant};

use lock_harness::mysql::Server;
use lock_harness::proxy::Action;
use lock_harness::{Proxy, wait_until};

use crate::crowd::{Crowd, alone, ms};
use crate::{MANY, serves_crowds};

/// Runs a scenario with the URL of a fresh server, and checks that it leaves the server healthy.
fn on_a_server(scenario: impl FnOnce(&Server, &str)) {
    let _alone = alone();
    let server = Server::start();
    scenario(&server, &(server.url() + "?migrate=on"));

    let gone = Instant::now();
    let sessions = "SELECT COUNT(*) FROM information_schema.processlist WHERE user = 'app'";
    wait_until(|| server.run(sessions) == "0");
    assert!(gone.elapsed() < Duration::from_secs(5), "busy for another {:?}", gone.elapsed());

    // Without the queue, each client has one connection.
    let status = server.run("SHOW GLOBAL STATUS LIKE 'Max_used_connections'");
    let peak: usize = status.split_whitespace().nth(1).unwrap().parse().unwrap();
    println!("the server had at most {peak} connections");
    assert!(peak <= MANY * 3 / 2, "{peak} connections");
}

#[test]
fn crowds_are_served() {
    on_a_server(|_, url| serves_crowds(url, MANY));
}

/// Covers G6.
#[test]
fn holder_keeps_a_short_lease_while_the_crowd_arrives_and_times_out() {
    on_a_server(|_, url| {
        let crowd = Crowd::connect(url, MANY);
        let holder = crowd.runtime.block_on(leasehold::connect(url)).unwrap();
        let guard = crowd.runtime.block_on(holder.lock("k").ttl(ms(1_500)).acquire()).unwrap();

        let report = crowd.ask(ms(0), |locks| locks.lock("k").wait_at_most(ms(4_000)));
        let timeouts = report.errors.iter().filter(|error| error.is_timed_out());
        assert_eq!(timeouts.count(), MANY, "{:?}", report.errors);
        crowd.runtime.block_on(async { guard.release().await }).unwrap();
    });
}

/// Covers M3.
#[test]
fn distant_client_gets_a_place() {
    on_a_server(|server, url| {
        let proxy = Proxy::with_filter(Some(server.port), |connection| {
            connection.delay(ms(200));
            |_, _: &[u8]| Action::Forward
        });
        let distant_url = url.replace(&server.port.to_string(), &proxy.port.to_string());
        let crowd = Crowd::connect(url, 100);
        let distant = crowd.runtime.block_on(leasehold::connect(&distant_url)).unwrap();
        let near = crowd.runtime.block_on(leasehold::connect(url)).unwrap();
        let guard = crowd.runtime.block_on(near.lock("k").acquire()).unwrap();
        let waiting = || crowd.runtime.block_on(near.inspect("k")).unwrap().waiting();

        thread::scope(|scope| {
            scope.spawn(|| {
                crowd.ask(ms(0), |locks| locks.lock("k")).assert_all_served("100 writers");
            });
            wait_until(|| waiting() > Some(0));
            let served = crowd.runtime.spawn(distant.lock("k").run(async |_| ()));

            wait_until(|| waiting() == Some(101));
            crowd.runtime.block_on(async { guard.release().await }).unwrap();
            crowd.runtime.block_on(served).unwrap().unwrap();
        });
    });
}

#[test]
fn row_that_is_blocked_for_three_seconds_adds_few_connections() {
    on_a_server(|server, url| {
        let crowd = Crowd::connect(url, MANY);
        Crowd::connect(url, 1).ask(ms(0), |locks| locks.lock("k")).assert_all_served("1 writer");

        let block = "BEGIN; SELECT name FROM app.lock_records FOR UPDATE; DO SLEEP(3); COMMIT";
        let blocking =
            "SELECT COUNT(*) FROM information_schema.processlist WHERE info = 'DO SLEEP(3)'";
        thread::scope(|scope| {
            scope.spawn(|| server.run(block));
            wait_until(|| server.run(blocking) == "1");
            crowd.ask(ms(20), |locks| locks.lock("k")).assert_all_served("200 writers");
        });
    });
}
