//! The errors that DynamoDB's manual says to retry.

#![allow(clippy::print_stdout, reason = "the tests report their size")]

use std::sync::Arc;
use std::time::Duration;

use lock_core::Result;
use lock_core::backend::Effect::{NotApplied, Unknown};
use lock_dynamodb::DynamoDbProvider;
use lock_harness::Proxy;
use lock_harness::http::{Message, Relay};
use lock_harness::proxy::{Action, Direction};
use lock_testkit::internals::routine_errors::{Routine, Trouble, endure, sweep};

use crate::support::{self, SERVER, Table, action, forward, refusal};

/// `None` closes the connection.
fn errors() -> Vec<Routine<Option<Message>>> {
    let error = |status, code| Some(refusal(status, code, "").without("date"));
    vec![
        (error(400, "ThrottlingException"), NotApplied),
        (error(400, "ProvisionedThroughputExceededException"), NotApplied),
        (error(400, "RequestLimitExceeded"), NotApplied),
        (error(400, "UnrecognizedClientException"), NotApplied),
        (error(500, "InternalServerError"), Unknown),
        (error(503, "ServiceUnavailable"), Unknown),
        (Some(Message::response(408, "")), Unknown),
        (None, Unknown),
    ]
}

async fn connect(
    table: &Table,
    trouble: Arc<Trouble<Option<Message>>>,
) -> (Result<DynamoDbProvider>, Relay) {
    let relay = Relay::new(move |request| {
        // Any other request only tests a new connection.
        let error = request.is("POST").then(|| trouble.strike(action(request) == "PutItem"));
        error.flatten().unwrap_or_else(|| Some(forward(request)))
    });
    (support::connect(&support::url(&table.name, relay.port)).await, relay)
}

#[tokio::test]
async fn one_error_changes_no_outcome() {
    let table = Table::new();
    println!("{} cases", sweep(&errors(), async |trouble| connect(&table, trouble).await).await);
}

#[tokio::test]
#[ignore = "a ten-minute measurement; run it by name with `--ignored --nocapture`"]
async fn replicas_endure_random_errors() {
    let table = Table::new();
    let connect = async |trouble| connect(&table, trouble).await;
    println!("{}", endure(Duration::from_secs(600), &errors(), connect).await);
}

#[tokio::test]
async fn a_connection_that_only_fails_is_replaced() {
    let table = Table::new();
    let mut has_connected = false;
    let proxy = Proxy::with_filter(Some(SERVER.port), move |_| {
        let is_first = !std::mem::replace(&mut has_connected, true);
        move |direction, _: &[u8]| match direction == Direction::Request && is_first {
            true => Action::Reply(b"HTTP/1.1 500 Oops\r\ncontent-length: 0\r\n\r\n".to_vec()),
            false => Action::Forward,
        }
    });
    support::connect(&support::url(&table.name, proxy.port)).await.unwrap();
}
