//! `lockctl run` with `--once-per`, `--occurrence` and `--at-least`.

use std::time::Duration;

use jiff::Timestamp;
use lock_harness::redis;
use nix::sys::signal::Signal::SIGTERM;

use crate::host::wait;
use crate::{POLITE, Site, assert_contains};

const PRINT: &str = "-- printenv LOCK_HELD_OCCURRENCE";

const DAY: f64 = 86_400.0;

/// Returns how many seconds a marker has left.
fn time_left(site: &Site, key: &str) -> f64 {
    site.json(&format!("inspect {key}"))["holders"][0]["ends_in_s"].as_f64().expect(key)
}

/// Runs a job, and checks that its occurrence is the present time in `format`.
#[track_caller]
fn run_for(site: &Site, args: &str, zone: &str, format: &str) -> String {
    let name = |time: Timestamp| time.in_tz(zone).unwrap().strftime(format).to_string();
    let before = name(Timestamp::now());
    let output = site.lockctl(&format!("run {args} {PRINT} 2>/dev/null"), 0).trim().to_owned();
    // The period may have ended in the meantime, or be about to.
    let after = name(Timestamp::now() + Duration::from_millis(500));
    assert!((&before..=&after).contains(&&output), "{args}: `{output}` is not {before}");
    output
}

#[test]
fn day_follows_the_time_zone() {
    let site = Site::new();
    // These zones are 26 hours apart, so they never have the same date.
    for zone in ["Etc/GMT+12", "Pacific/Kiritimati"] {
        let day = run_for(&site, &format!("k --once-per day --timezone {zone}"), zone, "%F");
        let again = site.lockctl(&format!("run k --occurrence {day} -- false"), 0);
        assert_contains(&again, &format!("done already for {day}"));
    }
}

/// Hosts with different versions must agree on these keys. Never change them.
#[test]
fn markers_have_stable_keys_and_outlast_their_period() {
    let site = Site::new();
    for (period, format, days) in [
        ("minute", "%FT%H:%M:00Z", 0.0),
        ("hour", "%FT%H:00:00Z", 0.05),
        ("day", "%F", 1.1),
        ("week", "%G-W%V", 7.1),
        ("month", "%Y-%m", 31.1),
        ("1h", "%FT%H:00:00Z", 0.05),
        ("1day", "%FT00:00:00Z", 1.0),
    ] {
        let name = run_for(&site, &format!("{period} --once-per {period}"), "UTC", format);
        assert!(time_left(&site, &format!("{period}/done/{name}")) > days * DAY, "{period}");
    }
}

#[test]
fn time_zone_is_required_if_the_hosts_would_change_the_schedule() {
    let site = Site::new();
    for (zone, args, code) in [
        ("Etc/GMT+12", "run k --once-per day", 64),
        ("Europe/London", "run k --once-per month", 64),
        ("Asia/Kolkata", "run k --once-per hour", 64),
        ("Asia/Tokyo", "cron k '@every 1m' --also '0 7 * * *' --dry-run", 64),
        ("Europe/Berlin", "cron k '*/5 * * * *' --also '@every 7m' --dry-run", 0),
        ("Europe/Berlin", "run k --once-per hour", 0),
        ("Europe/Berlin", "run k --once-per day --timezone UTC", 0),
        ("UTC", "run k --once-per week", 0),
    ] {
        let output =
            site.run(&format!("TZ={zone} lockctl --url {} {args} -- true", site.url), code);
        assert_eq!(output.contains(&format!("--timezone {zone}")), code == 64, "{args}: {output}");
        assert_eq!(output.contains("--timezone UTC"), code == 64, "{args}: {output}");
    }
}

#[test]
fn named_occurrence_runs_until_it_succeeds() {
    let site = Site::new();
    assert_eq!(site.lockctl("run k --occurrence 'release 7' -c 'exit 3'", 3), "");
    assert_eq!(site.lockctl(&format!("run k --occurrence 'release 7' {PRINT}"), 0), "release 7\n");
    assert_contains(&site.lockctl("run k --occurrence 'release 7' -- false", 0), "done already");
    assert!(time_left(&site, "'k/done/release 7'") > 31.0 * DAY);

    site.lockctl("run k --occurrence 8 --remember 100d --forever -- true", 0);
    assert!(time_left(&site, "k/done/8") > 99.0 * DAY);
}

#[test]
fn average_months_keep_their_meaning_but_warn() {
    let site = Site::new();
    for (period, seconds) in [("1month", 2_630_016), ("1y", 31_557_600)] {
        let output = site.lockctl(&format!("--quiet run {period} --once-per {period} {PRINT}"), 0);
        assert_contains(&output, "use `--once-per month`");
        let start: Timestamp = output.lines().last().unwrap().parse().unwrap();
        assert_eq!(start.as_second() % seconds, 0);
    }
}

#[test]
fn pause_of_almost_a_day_ends_before_the_next_daily_run() {
    let site = Site::new();
    site.lockctl("run k --at-least '23h 50m' -- true", 0);
    assert!(time_left(&site, "k/pause") < DAY - 8.0 * 60.0);
    assert_contains(&site.lockctl("run k --at-least '23h 50m' -- false", 0), "23 h 50 min ago");
}

#[test]
fn call_that_had_to_wait_is_told_its_own_period() {
    let mut server = redis::Server::start();
    let site = Site::at(server.url());
    site.lockctl("acquire k --ttl 10m --token-file token", 0);
    let start = |message| {
        let mut call = site.spawn("run k --once-per 1s -c 'echo $LOCK_HELD_OCCURRENCE >> runs'");
        call.wait_for(message);
        let called_by = Timestamp::now() + Duration::from_millis(100);
        wait("its period is over", || Timestamp::now().as_second() > called_by.as_second());
        (call, called_by)
    };
    let for_lock = start("waiting");
    server.take_down();
    let for_store = start("waiting for the store");
    server.start_again();
    // A waiter that finds the key gone cannot tell that the server has kept its data.
    wait("both have seen the holder again", || server.command("PUBSUB CHANNELS").starts_with("*2"));
    site.lockctl("release k --token-file token", 0);

    let limits = [for_lock, for_store].map(|(mut call, called_by)| {
        call.exits_with(0);
        called_by
    });
    let mut runs = site.lines("runs", 2);
    runs.sort();
    for (run, called_by) in runs.iter().zip(limits) {
        assert!(run.parse::<Timestamp>().unwrap() <= called_by, "{runs:?}");
    }
}

#[test]
fn outage_after_the_command_does_not_change_its_exit_code() {
    let mut server = redis::Server::start();
    let site = Site::at(server.url());
    let mut calls = [0, 3].map(|code| {
        let script = format!("echo $$ > {code}; until [ -e go ]; do sleep 0.05; done; exit {code}");
        let call = site.spawn(&format!("run {code} --once-per 1d -c '{script}'"));
        (call, site.process(&code.to_string()))
    });
    let guardian = calls[0].1.parent();
    server.kill();
    std::fs::write(site.path("go"), "").unwrap();

    // Until lockctl has seen the command exit, the signal could be what has ended it.
    let [(success, _), (failure, _)] = &mut calls;
    wait("the guardian has exited", || !guardian.is_alive());
    wait("lockctl has read its report", || success.process().status("State").starts_with('S'));
    // Otherwise, it would keep trying for a minute.
    success.process().signal(SIGTERM);
    assert_contains(&success.exits_with(0), "succeeded, but that was not recorded, so it may run");
    failure.exits_with(3);
}

#[test]
fn command_that_exits_cleanly_on_a_timeout_is_not_done() {
    let site = Site::new();
    site.lockctl(&format!("run k --occurrence a --at-most 1s -c '{POLITE}'"), 76);
    assert_eq!(site.lockctl("run k --occurrence a -- echo again", 0), "again\n");
}

#[test]
fn command_that_exits_cleanly_on_a_signal_is_not_done() {
    for job in ["--occurrence a", ""] {
        let site = Site::new();
        let mut run = site.spawn(&format!("run k {job} -c '{POLITE}'"));
        site.process("pid");
        run.process().signal(SIGTERM);
        if job.is_empty() {
            run.exits_with(0);
        } else {
            run.dies_by(SIGTERM);
        }
        assert_eq!(site.lockctl("run k --occurrence a -- echo again", 0), "again\n");
    }
}

#[test]
fn bad_periods_and_names_are_rejected_before_connecting() {
    let site = Site::new();
    for (args, message) in [
        ("--once-per daily", "`day`"),
        ("--once-per 1M", "`month`"),
        ("--once-per day --timezone Berlin", "IANA"),
        ("--once-per 1d --timezone UTC", "`--once-per day`"),
        ("--timezone UTC", "--once-per"),
        ("--occurrence a --timezone UTC", "--timezone"),
        ("--occurrence a --once-per day", "cannot be used with"),
        ("--occurrence a --shared", "cannot be used with"),
        ("--occurrence ''", "1 to 200 bytes"),
        ("--occurrence 'a\nb'", "control characters"),
        ("--once-per day --remember 1h", "--remember"),
        ("--remember 1h", "--occurrence"),
    ] {
        assert_contains(&site.lockctl(&format!("run k {args} -- true"), 64), message);
    }
    assert!(!site.path("locks.db").exists());
}
