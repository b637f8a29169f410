//! `--config`: sharing a file with a service.

use std::fs;

use crate::support::Home;

/// Writes `locks.toml`, in which `$DIR` stands for the start of a SQLite URL in this home.
fn write(home: &Home, text: &str) {
    fs::write(home.path("locks.toml"), text.replace("$DIR/", &home.url(""))).unwrap();
}

const ONE: &str = "[providers.jobs]\nurl = '$DIR/jobs.db'\n";
const TWO: &str = "[providers.jobs]\nurl = '$DIR/jobs.db'\n[providers.b]\nurl = '$DIR/b.db'\n";

#[test]
fn provider_is_selected_as_in_the_library() {
    let home = Home::new();
    let with_default = format!("default = 'jobs'\n{TWO}");
    let windows = format!("\u{feff}{}", with_default.replace('\n', "\r\n"));
    let service = format!("address = 'x'\n[mail]\nport = 25\n{}", ONE.replace('[', "[locks."));
    for (text, variables, options, file) in [
        (ONE, "", "", "jobs.db"),
        (&with_default, "", "", "jobs.db"),
        (&windows, "", "", "jobs.db"),
        (&service, "", "", "jobs.db"),
        (&with_default, "LOCK_DEFAULT=b", "", "b.db"),
        (TWO, "LOCK_DEFAULT=b", "--provider JOBS", "jobs.db"),
        (ONE, "LOCK_JOBS_URL=sqlite://$PWD/c.db", "", "c.db"),
        ("[providers.jobs]", "LOCK_JOBS_URL=sqlite://$PWD/c.db", "", "c.db"),
    ] {
        write(&home, text);
        let script = format!("{variables} lockctl --config locks.toml {options} migrate");
        home.bash(&script).assert(0, &format!("/{file})"));
    }
}

#[test]
fn settings_apply_unless_they_are_overridden() {
    let home = Home::new();
    write(&home, &format!("{ONE}ttl = '1h'"));
    for (variables, options, minutes) in
        [("", "", 60.0), ("LOCK_JOBS_TTL=2h", "", 120.0), ("LOCK_JOBS_TTL=2h", "--ttl 3h", 180.0)]
    {
        let ended = home.bash(&format!(
            "{variables} lockctl --config locks.toml run k {options} -- \
             $PROGRAM --config locks.toml --json inspect k"
        ));
        let left = ended.assert(0, "").json()[0]["holders"][0]["ends_in_s"].as_f64().unwrap();
        assert!((minutes - 10.0..=minutes).contains(&(left / 60.0)), "{left}");
    }
}

#[test]
fn local_file_and_memory_are_never_used() {
    let home = Home::new();
    home.run("--config locks.toml run k -- true").assert(78, "failed to read");
    for (text, options, code, message) in [
        ("", "", 78, "defines no provider"),
        ("[locks]", "", 78, "defines no provider"),
        (TWO, "", 78, "no default provider"),
        (TWO, "--provider c", 78, "available: b, jobs"),
        ("[providers.jobs]", "", 78, "LOCK_JOBS_URL"),
        ("[providers.jobs]\nurl = 'memory://'", "", 78, "would not exclude any other process"),
        (ONE, "--local", 64, "only one"),
        (ONE, "--url sqlite:///nowhere/x.db", 64, "only one"),
    ] {
        write(&home, text);
        home.bash(&format!("lockctl --config locks.toml {options} run k -- true"))
            .assert(code, message);
    }
    assert!(!home.path(".local").exists());
}

#[test]
fn errors_give_the_place_but_no_password() {
    let home = Home::new();
    for (text, place) in [
        ("[providers.jobs]\r\nurl = URL", ":2:"),
        ("[providers.jobs]\nurl = \"URL", ":2:"),
        ("[providers.jobs]\n\nuri = 'URL'", ":3:1: unknown field `uri`"),
        ("[providers.jobs]\nttl = 'URL'", ":2:7: `ttl`"),
        ("[providers]\njobs = 'URL'", ":2:8:"),
        ("\u{feff}providers = 'URL'", ":1:13:"),
        ("locks = 'URL'", ":1:9:"),
        ("'URL' = 1", ":1:1:"),
        ("default = 'URL'", ": no provider is named"),
        ("[providers.'URL']", ": "),
    ] {
        write(&home, &text.replace("URL", "redis://app:s3cret@127.0.0.1:1"));
        let ended = home.run("--config locks.toml list").assert(78, &format!("locks.toml{place}"));
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }
}

#[test]
fn url_can_be_in_a_file_with_an_absolute_path() {
    let home = Home::new();
    fs::write(home.path("url"), home.url("secret.db\n")).unwrap();
    write(&home, &format!("[providers.jobs]\nurl_file = '{}'", home.path("url").display()));
    home.run("--config locks.toml migrate").assert(0, "/secret.db)");
    fs::write(home.path("url"), format!("# the jobs\n{}", home.url("secret.db"))).unwrap();
    let blamed = format!("(from {})", home.path("url").display());
    home.run("--config locks.toml migrate").assert(78, &blamed);
    write(&home, "[providers.jobs]\nurl_file = 'url'");
    home.run("--config locks.toml migrate").assert(78, ":2:12: expected an absolute path");
}

#[test]
fn other_kinds_of_file_are_told_the_format() {
    const FORMAT: &str = "TOML, at the top level or under `[locks]`";
    let home = Home::new();
    for text in [
        "providers:\n  jobs:\n    url: $URL\n",
        r#"{"providers": {"jobs": {"url": "$URL"}}}"#,
        "LOCK_JOBS_URL=$URL\n",
        "LOCK_JOBS_URL=\"$URL\"\n",
        "$URL\n",
        "port = 80\n[database]\nurl = '$URL'\n",
        "# $URL\n",
    ] {
        write(&home, &text.replace("$URL", "redis://app:s3cret@127.0.0.1:1"));
        let ended = home.run("--config locks.toml list").assert(78, FORMAT);
        assert!(!ended.err.contains("s3cret"), "{ended:?}");
    }

    write(&home, "[providers.jobs]\nttl = 30");
    let ended = home.run("--config locks.toml list").assert(78, "`ttl`");
    assert!(!ended.err.contains(FORMAT), "{ended:?}");
}

#[test]
fn file_can_have_up_to_one_mebibyte() {
    let home = Home::new();
    let start = format!("{ONE}#").replace("$DIR/", &home.url(""));
    let text = start.clone() + &"x".repeat((1 << 20) - start.len());
    write(&home, &text);
    home.run("--config locks.toml migrate").assert(0, "");

    write(&home, &format!("{text}x"));
    for file in ["locks.toml", "/dev/zero", "<(yes)"] {
        home.bash(&format!("lockctl --config {file} list")).assert(78, "larger than 1 MiB");
    }
}

#[test]
fn token_file_needs_the_configuration_but_remembers_its_provider() {
    let home = Home::new();
    write(&home, &format!("default = 'jobs'\n{TWO}"));
    home.run("--config locks.toml --provider b acquire k --ttl 10m --token-file t").assert(0, "");
    for subcommand in ["renew", "release"] {
        let args = format!("{subcommand} k --token-file t");
        home.run(&args).assert(78, "`--config`");
        home.run(&format!("--config locks.toml --provider jobs {args}"))
            .assert(64, "another store");
        home.run(&format!("--config locks.toml {args}")).assert(0, "");
    }
    home.run("--config locks.toml --provider b inspect k").assert(1, "");

    home.run("acquire k --ttl 10m --token-file t").assert(0, "");
    home.run("--config locks.toml release k --token-file t").assert(64, "another store");
}
