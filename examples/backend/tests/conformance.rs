//! The backend and factory suites of `lock-testkit`.

mod server;

use std::net::SocketAddr;

use lock_core::Capability::{Fencing, Inspect, ServerClock};
use lock_testkit::{FactorySubject, Foreign, Relay, Subject, conformance, factory_conformance};
use lock_tiny::{TinyFactory, TinyProvider};
use redis::{Cmd, FromRedisValue};
use server::Server;

async fn connect(address: SocketAddr) -> TinyProvider {
    TinyProvider::connect(&address.to_string()).await.unwrap()
}

/// Sends a command behind the provider's back.
fn send<T: FromRedisValue>(address: SocketAddr, command: &Cmd) -> T {
    let client = redis::Client::open(format!("redis://{address}")).unwrap();
    command.query(&mut client.get_connection().unwrap()).unwrap()
}

conformance!(locks, || async {
    let server = Server::start();
    let other = Server::start();
    let address = server.address;
    let relay = Relay::start([address]);

    Subject::new(connect(relay.addresses()[0]).await)
        .expects([Fencing, Inspect, ServerClock])
        .another(connect(relay.addresses()[0]).await)
        .neighbour(connect(other.address).await)
        .relayed_by(relay)
        .plant_with(
            move |key, what| async move {
                // No other library has locks here, so the only foreign data is data that is no lock.
                let is_data = what == Foreign::Data;
                if is_data {
                    send::<()>(address, &Cmd::set(format!("tiny:lock:{key}"), "a shopping list"));
                }
                is_data
            },
            move |key| async move { send(address, &Cmd::get(format!("tiny:lock:{key}"))) },
        )
        .lose_data_with(move || async move { send::<()>(address, &Cmd::flushall()) })
        .guarded_by((server, other))
        .pin_skips(include_str!("skips/locks.txt"))
});

factory_conformance!(urls, || async {
    let server = Server::start();
    let address = server.address;
    FactorySubject::new(TinyFactory, format!("tiny://{address}"))
        .at(|address| format!("tiny://{address}"))
        .time_limit(std::time::Duration::from_secs(15))
        .option("prefix", "app:")
        .several_hosts(format!("tiny://{address},{address}"))
        .secret("hunter2")
        .wrong_password(format!("tiny://app:hunter2@{address}"))
        .guarded_by(server)
        .pin_skips("")
});
