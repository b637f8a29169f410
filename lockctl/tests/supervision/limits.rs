//! Full pipes, a short `PATH`, and the limit on processes.

use nix::sys::signal::Signal::SIGTERM;

use crate::host::{Host, binary};

#[test]
fn full_standard_error_blocks_neither_a_waiter_nor_an_exit() {
    let host = Host::new();
    host.run("mkfifo pipe; lockctl acquire k --ttl 10m --token-file token", 0);
    let _stalled = host.start("exec sleep 1000 < pipe");
    let fill = "exec 2> pipe; timeout 1 yes >&2;";
    let mut waiter = host.start(&format!("{fill} exec lockctl run k --forever -- idle command"));
    waiter.process().wait_for_handlers();
    // The message about the holder is due after a second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    host.run("lockctl release k --token-file token", 0);
    host.process("command");
    waiter.process().signal(SIGTERM);
    waiter.dies_by(SIGTERM);
    host.run(&format!("{fill} lockctl run k --at-most 100ms -- yes >&2"), 76);
}

#[test]
fn shell_need_not_be_on_the_path() {
    let script = format!("PATH=/nowhere '{}' run k -c 'exit 5'", binary().display());
    Host::new().run(&script, 5);
}

#[test]
#[ignore = "needs user namespaces"]
fn process_limit_is_reported_and_costs_no_lock() {
    let host = Host::new();
    host.run(&format!("cp '{}' lockctl; chmod 777 .", binary().display()), 0);
    // The limit counts all processes of a user in one namespace, and does not apply to root.
    let user = match nix::unistd::geteuid().is_root() {
        true => "setpriv --reuid 64123 --regid 64123 --clear-groups",
        false => "unshare --map-root-user",
    };
    let run = |limit: u32, rest: &str| {
        let lockctl = format!("./lockctl --url sqlite://$PWD/{limit}.db run k {rest}");
        let mut running = host.start(&format!("exec {user} prlimit --nproc={limit} {lockctl}"));
        (running.end().code().unwrap(), running.output())
    };
    let codes: Vec<_> = (1..16).map(|limit| run(limit, "-- true")).collect();
    assert!(
        codes.iter().all(|(code, output)| [0, 71].contains(code) && !output.contains("died")),
        "{codes:?}"
    );
    assert_eq!((codes[0].0, codes[14].0), (71, 0));
    // The shell cannot fork at the limit, but can still `exec`.
    let job = "(for i in $(seq 30); do sleep 17 & done) 2> /dev/null; exec sleep 17";
    let (code, output) = run(20, &format!("--ttl 36s -c '{job}'"));
    assert!(code == 0 && !output.contains("panicked"), "{output}");
}
