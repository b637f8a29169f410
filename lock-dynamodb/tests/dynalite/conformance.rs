//! The lock, client, slow-link and factory suites.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lock_core::{Capability, LockKey, Result};
use lock_dynamodb::DynamoDbProvider;
use lock_harness::dynamodb::LOGIN;
use lock_harness::{Proxy, loopback, record_name};
use lock_testkit::{
    ClientSubject, FactorySubject, Foreign, Pace, Subject, client_conformance, conformance,
    factory_conformance, slow_link_conformance,
};
use serde_json::{Value, json};

use crate::support::{self, SERVER, Table, action, call, forward, refusal};

/// Without an allowance for skew, leases expire sooner and the suites run faster.
fn url(table: &str, port: u16) -> String {
    support::url(table, port) + "&skew=0s"
}

async fn connect(table: &str, port: u16) -> Result<DynamoDbProvider> {
    support::connect(&url(table, port)).await
}

fn new_table() -> String {
    SERVER.new_table(&[("key", "S")])
}

fn item(table: &Table, key: &LockKey) -> Value {
    let key = json!({ "key": { "S": record_name(key.as_str()) } });
    call("GetItem", json!({ "TableName": table.name, "Key": key }))["Item"].take()
}

fn put(table: &Table, item: Value) {
    call("PutItem", json!({ "TableName": table.name, "Item": item }));
}

fn plant(table: &Table, key: &LockKey, foreign: Foreign) -> bool {
    let is_data = matches!(foreign, Foreign::Data);
    if is_data {
        put(table, json!({ "key": { "S": record_name(key.as_str()) }, "total": { "N": "42" } }));
    }
    is_data
}

fn show(table: &Table, key: &LockKey) -> Option<String> {
    Some(item(table, key)).filter(Value::is_object).map(|item| item.to_string())
}

fn expire(table: &Table, key: &LockKey) {
    let mut item = item(table, key);
    if item.is_null() {
        return;
    }
    let text = &mut item["leasehold_record"]["S"];
    let mut record: Value = serde_json::from_str(text.as_str().unwrap()).unwrap();
    for holder in record["holders"].as_array_mut().unwrap() {
        holder["ends"] = 0.into();
    }
    *text = record.to_string().into();
    item["leasehold_version"]["N"] = fastrand::u64(..).to_string().into();
    put(table, item);
}

fn lose_data(table: &Table) {
    for item in table.items() {
        call("DeleteItem", json!({ "TableName": table.name, "Key": { "key": item["key"] } }));
    }
}

fn deny(table: &Table, proxy: &Proxy, is_denied: bool) {
    table.relay.script(|_| Some(refusal(400, "AccessDeniedException", "not authorized")));
    proxy.redirect(if is_denied { table.relay.port } else { SERVER.port });
    proxy.close();
}

conformance!(dynamodb, || async {
    let table = Arc::new(Table::new());
    let proxy = Proxy::to(SERVER.port);
    let [denying, losing, ending, planting, showing] = std::array::from_fn(|_| Arc::clone(&table));
    let [cutting, muting, refusing, redirecting] = std::array::from_fn(|_| proxy.clone());
    Subject::new(connect(&table.name, proxy.port).await.unwrap())
        .another(connect(&table.name, proxy.port).await.unwrap())
        .neighbour(connect(&new_table(), SERVER.port).await.unwrap())
        .expects(Capability::EVERY.iter().copied().filter(|one| *one != Capability::HandOver))
        .cut_with(move || {
            cutting.cut();
            ready(())
        })
        .mute_with(move |on| {
            muting.mute(on);
            ready(())
        })
        .refuse_with(move |on| {
            refusing.refuse(on);
            ready(())
        })
        .deny_with(move |on| {
            deny(&denying, &redirecting, on);
            ready(())
        })
        .lose_data_with(move || {
            lose_data(&losing);
            ready(())
        })
        .expire_with(move |key| {
            expire(&ending, &key);
            ready(())
        })
        .plant_with(
            move |key, foreign| ready(plant(&planting, &key, foreign)),
            move |key| ready(show(&showing, &key)),
        )
        .pin_skips(include_str!("../skips/dynamodb.txt"))
});

/// A table behind a proxy that injects the client suite's faults.
struct Proxied {
    table: String,
    proxy: Proxy,
}

impl Proxied {
    async fn create() -> Self {
        Self { table: new_table(), proxy: Proxy::to(SERVER.port) }
    }
}

client_conformance!(
    dynamodb_clients,
    ClientSubject::new(Proxied::create, async |it| connect(&it.table, it.proxy.port).await)
        .cut_with(async |it| it.proxy.cut())
        .close_with(async |it| it.proxy.close())
        .blackhole_with(async |it| it.proxy.blackhole())
        .mute_with(async |it, on| it.proxy.mute(on))
        .url_with(lock_dynamodb::factory(), |it| url(&it.table, SERVER.port))
        // dynalite handles about a thousand requests per second for all cases together.
        .reduce_load(5)
        // An item cannot be locked, so one key never blocks, and a distant reader can lose every
        // race on a busy key. The manual says so.
        .pin_skips("a_blocked_key_delays_no_other_key distant_readers_keep_their_locks")
);

slow_link_conformance!(
    dynamodb_links,
    ClientSubject::new(async || new_table(), async |table| connect(table, SERVER.port).await)
        .relayed_with(
            |_| vec![loopback(SERVER.port)],
            async |table, relays| connect(table, relays[0].port()).await,
        )
        .renewal_round_trips(2)
        .reduce_load(5)
        .pin_skips("")
);

factory_conformance!(dynamodb_factory, || async {
    let at = |address: &str| {
        format!("dynamodb://{LOGIN}@locks?endpoint=http://{address}&connect_timeout=500ms")
    };
    FactorySubject::new(lock_dynamodb::factory(), support::url("locks", SERVER.port))
        .at(at)
        .secret("not-a-s3cret")
        .several_hosts(support::url("locks,other", SERVER.port))
        .option("prefix", "other/")
        .option("ttl_attribute", "ttl")
        .option("allow_replicas", "on")
        .option("list", "off")
        .option("queue", "off")
        .option("poll_interval", "1s")
        .option("skew", "1s")
        .option("connect_timeout", "60s")
        .time_limit(Duration::from_secs(90))
        .pin_skips(include_str!("../skips/factory.txt"))
});

/// The client suite's case, while requests are throttled and responses to writes are lost.
#[allow(clippy::print_stdout, reason = "the test reports its faults")]
mod unreliable {
    use super::*;

    static THROTTLED: AtomicU32 = AtomicU32::new(0);
    static LOST: AtomicU32 = AtomicU32::new(0);

    async fn create() -> Table {
        let table = Table::new();
        let writes = AtomicU32::new(0);
        table.relay.script(move |request| {
            let is_write = action(request) == "PutItem";
            match is_write.then(|| writes.fetch_add(1, Ordering::Relaxed) % 20) {
                Some(3) => {
                    THROTTLED.fetch_add(1, Ordering::Relaxed);
                    Some(refusal(400, "ThrottlingException", "slow down"))
                }
                Some(number @ (7 | 11 | 15)) => {
                    forward(request);
                    LOST.fetch_add(1, Ordering::Relaxed);
                    (number == 7).then(|| refusal(500, "InternalServerError", "sorry"))
                }
                _ => Some(forward(request)),
            }
        });
        table
    }

    #[test]
    fn killed_and_stopped_processes_never_share_a_key() {
        let subject = ClientSubject::new(create, async |it| connect(&it.name, it.relay.port).await)
            .url_with(lock_dynamodb::factory(), |it| url(&it.name, it.relay.port))
            .pin_skips("");
        let case = "killed_and_stopped_processes_never_share_a_key";
        lock_testkit::client::run(module_path!(), Pace::Real, case, subject);
        let [throttled, lost] = [&THROTTLED, &LOST].map(|count| count.load(Ordering::Relaxed));
        println!("{throttled} writes throttled, {lost} responses lost");
        assert!(throttled > 0 && lost > 0);
    }
}
