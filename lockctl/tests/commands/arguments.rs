//! Argument parsing: `flock`'s spellings, bad input and the help.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde_json::Value;

use crate::support::Home;

const MANUAL: &str = include_str!("../../../docs/lockctl.md");

#[test]
fn version_is_that_of_the_crates() {
    let home = Home::new();
    let version = home.run("--version");
    assert_eq!(version.assert(0, "").out, format!("lockctl {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn flock_options_are_accepted() {
    let home = Home::new();
    home.run("acquire k --shared --ttl 10m --token-file token").assert(0, "");
    for options in ["-s -n", "-sn", "--shared --nonblock", "-s -w 60"] {
        home.run(&format!("run {options} k -- true")).assert(0, "");
    }
    for options in ["-n", "-xn", "-e --nb", "--exclusive -w 0", "-w .1", "--timeout 0.1", "-w 9ms"]
    {
        home.run(&format!("run {options} k -- true")).assert(75, "");
    }
    home.run("run --wait 0.1 --conflict-exit-code 1 k -- true").assert(1, "");
    home.run("run -s -x k -- true").assert(64, "--exclusive");
    home.run("run other --command false").assert(1, "");
    home.run("run other echo hello").assert(64, "put `--` before the command");
}

#[test]
fn quiet_hides_a_held_lock_if_that_is_not_an_error() {
    let home = Home::new();
    home.run("acquire k --ttl 10m --token-file token").assert(0, "");
    for args in ["run k --no-wait -E 0 -c true", "run k --at-least 1m -E 0 -c true"] {
        assert_eq!(home.run(&format!("--quiet {args}")).assert(0, "").err, "");
        home.run(args).assert(0, "`k`");
    }
    home.run("--quiet run k --no-wait -- true").assert(75, "`k`");
}

#[test]
fn overlong_durations_are_rejected() {
    let home = Home::new();
    for duration in ["18446744073709551615s", "18446744073709551615s1000ms", "9999999999999years"] {
        for option in ["--once-per", "--ttl", "--at-least", "--at-most", "--grace", "--wait"] {
            home.run(&format!("run k {option} {duration} -- true")).assert(64, "too long");
        }
    }
    for option in ["--at-most", "--grace", "--wait"] {
        home.run(&format!("run k {option} 99999years -- true")).assert(0, "");
    }
}

#[test]
fn zero_durations_are_rejected_unless_they_have_a_meaning() {
    let home = Home::new();
    home.run("bench --time 0s").assert(64, "--time");
    for option in ["--ttl", "--once-per", "--at-most"] {
        home.run(&format!("run k {option} 0s -- touch ran")).assert(64, option);
    }
    assert!(!home.path("ran").exists());
    home.run("run k --wait 0s --grace 0s -- true").assert(0, "");
}

#[test]
fn endless_files_are_rejected() {
    let home = Home::new();
    // The limit keeps a regression from exhausting the machine's memory.
    let limited = |script: &str| home.bash(&format!("ulimit -d 300000; {script}"));
    limited("lockctl renew k --token-file /dev/zero").assert(64, "larger than");
    limited("LOCK_A_URL_FILE=/dev/zero lockctl --provider a list").assert(78, "larger than");
}

#[test]
fn help_and_man_page_list_every_exit_code() {
    let home = Home::new();
    let help = home.run("--help").assert(0, "").out;
    let page = man_page(&home);
    for code in [1, 64, 65, 69, 71, 74, 75, 76, 77, 78, 126, 127] {
        assert!(help.contains(&format!(" {code}  ")), "{code}: {help}");
        assert!(page.contains(&format!("\n.B {code}\n")), "the man page lacks {code}");
    }
    let help = home.run("run --help").out;
    let (own, global) = help.split_once("Global options:").unwrap();
    assert!(own.contains("--busy-code") && global.contains("--url <URL>"), "{help}");
    assert!(page.contains("SIGKILL"));
    assert!(home.run("man run").assert(0, "").out.contains("SEE ALSO"));
    assert!(home.run("completions bash").out.contains("lockctl"));
}

#[test]
fn help_lists_the_schemes_of_this_build() {
    let help = Home::new().run("--help").assert(0, "").out;
    let (_, rest) = help.split_once("URL schemes: ").unwrap();
    let schemes = words(rest.split_once("Exit codes").unwrap().0);
    assert!(schemes.contains("sqlite") && !schemes.contains("memory"), "{help}");
    assert!(!help.contains("://"), "{help}");
}

/// Returns the source of the man page, without the escapes for fonts and hyphens.
fn man_page(home: &Home) -> String {
    let page = home.run("man").assert(0, "").out.replace(r"\-", "-");
    [r"\fB", r"\fI", r"\fR"].iter().fold(page, |page, font| page.replace(font, " "))
}

/// Splits a text into words, keeping the names of options, variables and fields whole.
fn words(text: &str) -> BTreeSet<&str> {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_').collect()
}

#[test]
fn manual_and_man_page_mention_only_options_that_exist() {
    let home = Home::new();
    let overview = home.run("--help").assert(0, "").out;
    let (_, list) = overview.split_once("Commands:\n").unwrap();
    let entries = list.lines().take_while(|line| !line.starts_with("  help "));
    let mut help = overview.clone();
    // A deeper indentation continues the previous entry.
    for entry in entries.filter(|line| !line.starts_with("   ")) {
        let name = entry.split_whitespace().next().unwrap();
        help += &home.run(&format!("{name} --help")).assert(0, "").out;
    }
    let known = words(&help);
    let page = man_page(&home);
    let lines = MANUAL.lines().chain(page.lines()).filter(|line| !line.starts_with("cargo "));
    for word in lines.flat_map(words) {
        let is_option = word.starts_with("--") && word.contains(char::is_alphabetic);
        assert!(!is_option || known.contains(word), "{word} is not an option");
    }
}

#[test]
fn man_page_lists_the_variables_of_a_command() {
    let home = Home::new();
    let page = man_page(&home);
    let known = words(&page);
    for args in ["run k --permits 2 -- env", "run job --local --occurrence first -- env"] {
        let out = home.run(args).assert(0, "").out;
        assert!(out.contains("LOCK_HELD_KEY="), "{out}");
        for name in words(&out).into_iter().filter(|word| word.starts_with("LOCK_HELD_")) {
            assert!(known.contains(name), "the man page lacks {name}");
        }
    }
}

/// Returns the names of a JSON value's fields, including nested ones.
fn fields(value: &Value) -> Vec<String> {
    match value {
        Value::Object(map) => map.keys().cloned().chain(map.values().flat_map(fields)).collect(),
        Value::Array(items) => items.iter().flat_map(fields).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn man_page_lists_the_json_fields() {
    let home = Home::new();
    let page = man_page(&home);
    let (_, rest) = page.split_once(".SH \"JSON OUTPUT\"").unwrap();
    let (section, _) = rest.split_once("\n.SH ").unwrap();
    let known = words(section);
    home.run("run job --local --occurrence first -- true").assert(0, "");
    for args in [
        "acquire k --ttl 10m --token-file token",
        "inspect k",
        "release k --token-file token",
        "status job",
        "history job",
        "reset job",
        "migrate",
    ] {
        let values = home.run(&format!("--json {args}")).assert(0, "").json();
        assert!(!values.is_empty(), "{args}");
        for field in values.iter().flat_map(fields) {
            assert!(known.contains(field.as_str()), "{args}: the man page lacks {field}");
        }
    }
}

#[test]
fn self_locking_line_from_the_manual_works() {
    let home = Home::new();
    let line = MANUAL.lines().find(|line| line.contains("|| exec")).unwrap();
    let script = format!("#!/bin/bash\nset -eu\n{line}\necho \"$LOCK_HELD_KEY $1\"\n");
    fs::write(home.path("deploy.sh"), script).unwrap();
    fs::set_permissions(home.path("deploy.sh"), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(home.path("bin")).unwrap();
    std::os::unix::fs::symlink(crate::support::binary(), home.path("bin/lockctl")).unwrap();
    let run = |start: &str| home.bash(&format!("PATH=$PWD/bin:$PATH; {start} 'a b'")).assert(0, "");
    assert_eq!(run("./deploy.sh").out, "deploy a b\n");
    assert_eq!(run("bash deploy.sh").out, "deploy a b\n");
    // The script calls itself below a second lock.
    let nested =
        format!("{line}\n[ \"$2\" ] || exec lockctl run inner -- bash \"$0\" \"$1\" again\n");
    fs::write(home.path("deploy.sh"), nested + "echo $LOCK_HELD_KEY").unwrap();
    assert_eq!(run("bash deploy.sh").out, "inner\n");
}
