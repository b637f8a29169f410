//! The guarantees that other tests rely on without checking them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::HashSet;
use std::io::{BufRead as _, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use lock_harness::{Port, Process, mysql, postgres, redis, wait_until};

#[test]
fn reserved_ports_are_distinct_and_not_listening() {
    let ports: Vec<_> = (0..200).map(|_| Port::reserve()).collect();
    assert_eq!(ports.iter().map(Port::number).collect::<HashSet<_>>().len(), ports.len());
    assert!(TcpStream::connect(("127.0.0.1", ports[0].number())).is_err());
}

#[test]
fn sql_servers_run_statements() {
    assert_eq!(postgres::Server::start().psql("SELECT 1 + 1"), "2");
    assert_eq!(mysql::Server::start().run("SELECT 1 + 1"), "2");
}

#[test]
#[ignore = "not a test, but the process that the next test kills"]
#[allow(clippy::print_stdout, reason = "the parent reads it")]
fn holds_a_frozen_server() {
    let server = redis::Server::start();
    server.freeze();
    println!("\nserver {} {}", server.port, server.socket().display());
    let _ = std::io::stdin().read_line(&mut String::new());
}

#[test]
fn a_killed_test_leaves_no_server_or_directory() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "holds_a_frozen_server", "--ignored", "--nocapture"]);
    let mut test = Process::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let mut lines = BufReader::new(test.stdout()).lines().map(Result::unwrap);
    let line = lines.find(|line| line.starts_with("server ")).unwrap();
    let (port, socket) = line["server ".len()..].split_once(' ').unwrap();
    let address = format!("127.0.0.1:{port}");
    assert!(TcpStream::connect(&address).is_ok() && Path::new(socket).exists());
    test.kill();
    wait_until(|| std::net::TcpListener::bind(&address).is_ok() && !Path::new(socket).exists());
}
