//! The relay's faults, as a client of an echo server sees them.

use std::net::Ipv4Addr;
use std::time::Duration;

use leasehold::testkit::Relay;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

const SOON: Duration = Duration::from_secs(30);

/// How long to watch a connection on which nothing may arrive.
const QUIET: Duration = Duration::from_millis(200);

async fn relay_to_an_echo_server() -> Relay {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let relay = Relay::start([listener.local_addr().unwrap()]);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut from, mut to) = stream.split();
                tokio::io::copy(&mut from, &mut to).await
            });
        }
    });
    relay
}

async fn connect(relay: &Relay) -> TcpStream {
    TcpStream::connect(relay.addresses()[0]).await.unwrap()
}

/// Returns whether a byte comes back, or `false` if the connection is closed.
async fn echoes(stream: &mut TcpStream) -> bool {
    let echo = async { stream.write_u8(7).await.is_ok() && stream.read_u8().await.is_ok() };
    timeout(SOON, echo).await.expect("the connection should respond or close")
}

async fn working_connection(relay: &Relay) -> TcpStream {
    let mut stream = connect(relay).await;
    assert!(echoes(&mut stream).await);
    stream
}

async fn is_silent(stream: &mut TcpStream) -> bool {
    stream.write_u8(7).await.unwrap();
    timeout(QUIET, stream.read_u8()).await.is_err()
}

#[tokio::test]
async fn cut_closes_only_open_connections() {
    let relay = relay_to_an_echo_server().await;
    let mut open = working_connection(&relay).await;
    relay.cut().await;
    assert!(!echoes(&mut open).await);
    working_connection(&relay).await;
}

#[tokio::test]
async fn refusal_closes_new_connections_too_until_it_ends() {
    let relay = relay_to_an_echo_server().await;
    let mut open = working_connection(&relay).await;
    relay.refuse(true).await;
    assert!(!echoes(&mut open).await);
    assert!(!echoes(&mut connect(&relay).await).await);
    relay.refuse(false).await;
    working_connection(&relay).await;
}

#[tokio::test]
async fn muted_traffic_is_delivered_afterwards() {
    let relay = relay_to_an_echo_server().await;
    let open = working_connection(&relay).await;
    relay.mute(true);
    let mut streams = [open, connect(&relay).await];
    for stream in &mut streams {
        assert!(is_silent(stream).await);
    }
    relay.mute(false);
    for stream in &mut streams {
        assert_eq!(timeout(SOON, stream.read_u8()).await.unwrap().unwrap(), 7);
    }
}

#[tokio::test]
async fn blackhole_silences_only_open_connections() {
    let relay = relay_to_an_echo_server().await;
    let mut open = working_connection(&relay).await;
    relay.blackhole();
    assert!(is_silent(&mut open).await);
    working_connection(&relay).await;
}

#[tokio::test]
async fn dropping_the_relay_closes_its_connections() {
    let relay = relay_to_an_echo_server().await;
    let mut open = working_connection(&relay).await;
    drop(relay);
    assert!(timeout(SOON, open.read_u8()).await.unwrap().is_err());
}
