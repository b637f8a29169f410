//! The command line, on a store that has only exclusive locks and inspection.

mod server;

use std::process::Command;

use server::Server;

/// Runs a script in which `ctl` is `tinyctl` on an empty store, and returns its code and output.
fn run(script: &str) -> (Option<i32>, String) {
    let server = Server::start();
    let script = format!("exec 2>&1; ctl() {{ \"$0\" --url \"$URL\" \"$@\"; }}; {script}");
    let output = Command::new("sh")
        .args(["-c", &script, env!("CARGO_BIN_EXE_tinyctl")])
        .env("URL", format!("tiny://{}", server.address))
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn command_runs_under_the_lock() {
    for subcommand in ["run", "lead"] {
        let (code, output) = run(&format!("ctl {subcommand} k -- $0 --url $URL run k -n -- true"));
        assert_eq!(code, Some(75), "{output}");
    }
}

#[test]
fn store_can_be_checked() {
    let (_, output) = run("ctl doctor");
    assert!(output.contains("locks can be acquired"), "{output}");
}

#[test]
fn help_lists_only_this_store() {
    let (_, help) = run("$0 --help");
    assert!(help.contains("URL schemes: tiny\n") && !help.contains("://"), "{help}");
}

#[test]
fn missing_capabilities_and_stores_are_named() {
    for (script, message) in [
        ("ctl list", "list"),
        ("ctl run k --note me -- true", "metadata"),
        ("$0 --url memory:// list", "would not exclude"),
        ("$0 --url redis://127.0.0.1:1 list", "available: tiny"),
    ] {
        let (code, output) = run(script);
        assert!(code == Some(78) && output.contains(message), "{script}: {code:?}: {output}");
    }
}
