//! The client and slow-link suites of `lock-testkit`: the store under load, behind a bad network,
//! and in several processes.

mod server;

use lock_testkit::{ClientSubject, Relay, client_conformance, slow_link_conformance};
use lock_tiny::{TinyFactory, TinyProvider};
use server::Server;

fn subject() -> ClientSubject<(Server, Relay)> {
    let start = async || {
        let server = Server::start();
        let relay = Relay::start([server.address]);
        (server, relay)
    };
    let connect =
        async |address: std::net::SocketAddr| TinyProvider::connect(&address.to_string()).await;

    ClientSubject::new(start, async move |(_, relay)| connect(relay.addresses()[0]).await)
        .url_with(TinyFactory, |(server, _)| format!("tiny://{}", server.address))
        .cut_with(async |(_, relay)| relay.cut().await)
        .mute_with(async |(_, relay), on| relay.mute(on))
        .blackhole_with(async |(_, relay)| relay.blackhole())
        .relayed_with(|(server, _)| vec![server.address], async move |_, to| connect(to[0]).await)
}

client_conformance!(clients, subject().pin_skips(include_str!("skips/clients.txt")));
slow_link_conformance!(links, subject());
