//! Existing tables, their other items, their replicas, their time to live and their permissions.

use std::time::{Duration, SystemTime};

use lock_core::backend::Finding;
use lock_core::{Capability, LockClient};
use serde_json::{Value, json};

use crate::support::{self, SERVER, Table, action, call, forward, refusal, response};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_hours(24);

async fn listed(locks: &LockClient, prefix: &str) -> Vec<String> {
    let mut listing = locks.list(prefix);
    let mut keys = Vec::new();
    while let Some(page) = listing.next_page().await.unwrap() {
        keys.extend(page.iter().map(|(key, _)| key.to_string()));
    }
    keys.sort();
    keys
}

#[tokio::test]
async fn any_string_keys_work() {
    for keys in [&[("key", "S")][..], &[("PK", "S"), ("SK", "S")], &[("a.b c", "S"), ("#", "S")]] {
        let table = Table::with_keys(keys);
        // Each page has one item, so that the page tokens are tested too.
        table.relay.script(|request| {
            let body = request.text().replace(r#""Limit":1000"#, r#""Limit":1"#);
            Some(forward(&request.clone().with_body(&body)))
        });
        let locks = table.client().await;
        let mut guards = Vec::new();
        for key in ["a/1", "a/2", "b"] {
            guards.push(locks.lock(key).try_acquire().await.unwrap());
        }
        let other = table.direct_client().await;
        assert!(other.lock("b").try_acquire().await.unwrap_err().is_held_by_another());
        assert_eq!(listed(&locks, "a/").await, ["a/1", "a/2"]);
        assert!(table.take_actions().iter().filter(|action| *action == "Scan").count() >= 3);
    }
}

/// This is the stored format.
#[tokio::test]
async fn an_item_has_its_keys_a_record_a_version_and_an_expiry() {
    let table = Table::with_keys(&[("PK", "S"), ("SK", "S")]);
    let locks = table.try_client("&prefix=app/&ttl_attribute=ttl").await.unwrap();
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let before = now();
    let _guard = locks.lock("Report").ttl(600 * SECOND).try_acquire().await.unwrap();
    let item = table.items().remove(0);
    let record: Value = item["leasehold_record"]["S"].as_str().unwrap().parse().unwrap();
    let expiry = Duration::from_secs(item["ttl"]["N"].as_str().unwrap().parse().unwrap());
    assert_eq!(item.as_object().unwrap().len(), 5, "{item}");
    assert_eq!([&item["PK"]["S"], &item["SK"]["S"]], ["app=2f=52eport", "leasehold"]);
    assert_eq!(item["leasehold_version"]["N"], record["nonce"].to_string());
    assert!((before..now() + 60 * SECOND).contains(&(expiry - DAY - 600 * SECOND)), "{item}");
}

#[tokio::test]
async fn unsuitable_tables_are_rejected() {
    for (keys, says) in [
        (&[("id", "N")][..], "the key `id` of the table"),
        (&[("id", "S"), ("at", "N")], "is not a string"),
        (&[("id", "B")], "is not a string"),
        (&[("id", "S"), ("expires_at", "S")], "set `ttl_attribute`"),
        (&[("leasehold_version", "S")], "a name that leasehold needs"),
    ] {
        let error = Table::with_keys(keys).try_client("").await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains(says), "{error}");
    }
    let error = support::connect(&support::url("missing", SERVER.port)).await.unwrap_err();
    assert!(error.to_string().contains("`missing` in eu-west-1 does not exist"), "{error}");
}

/// Covers X1.
#[tokio::test]
async fn another_librarys_item_is_left_alone() {
    let table = Table::new();
    let java = json!({
        "key": { "S": "report" }, "ownerName": { "S": "host-1" },
        "leaseDuration": { "S": "20000" }, "recordVersionNumber": { "S": "7c1f" },
    });
    call("PutItem", json!({ "TableName": table.name, "Item": java }));
    let locks = table.client().await;
    assert!(locks.lock("report").acquire().await.unwrap_err().is_foreign());
    assert!(listed(&locks, "").await.is_empty());

    // The item appears between the read and the write.
    table.answer("GetItem", 1, |_| Some(response(200, &json!({}))));
    assert!(locks.lock("report").acquire().await.unwrap_err().is_foreign());
    assert_eq!(table.items(), [java]);
}

/// Adds fields to the table's description.
fn describe_as(table: &Table, fields: Value) {
    table.answer("DescribeTable", u32::MAX, move |request| {
        let mut body: Value = forward(request).text().parse().unwrap();
        body["Table"].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        Some(response(200, &body))
    });
}

async fn problems(locks: &LockClient) -> Vec<String> {
    let problem = |finding: Finding| Some(format!("{}. {}", finding.what, finding.advice?));
    locks.examine().await.unwrap().into_iter().filter_map(problem).collect()
}

#[tokio::test]
async fn only_strongly_consistent_global_tables_are_accepted() {
    let table = Table::new();
    let earlier = table.client().await;
    let replicas = json!([{ "RegionName": "us-east-2" }]);
    for fields in [
        json!({ "Replicas": replicas }),
        json!({ "Replicas": replicas, "MultiRegionConsistency": "EVENTUAL" }),
        json!({ "Replicas": replicas, "MultiRegionConsistency": "SOMETHING_NEW" }),
        json!({ "GlobalTableVersion": "2017.11.29" }),
    ] {
        describe_as(&table, fields);
        let error = table.try_client("").await.unwrap_err();
        assert!(error.is_misconfigured() && error.to_string().contains("each region"), "{error}");
        table.try_client("&allow_replicas=on").await.unwrap();
        assert!(problems(&earlier).await[0].contains("eventually consistent"));
    }
    describe_as(&table, json!({ "Replicas": replicas, "MultiRegionConsistency": "STRONG" }));
    assert_eq!(problems(&table.client().await).await, [""; 0]);

    describe_as(&table, json!({ "Replicas": [{ "RegionName": "eu-west-1" }] }));
    table.try_client("").await.expect("the table's own region is not a replica");
}

#[tokio::test]
async fn an_item_of_an_old_global_table_gives_it_away() {
    let table = Table::new();
    let locks = table.client().await;
    locks.lock("k").try_acquire().await.unwrap().release().await.unwrap();
    let mut item = table.items().remove(0);
    item["aws:rep:updateregion"] = json!({ "S": "us-east-2" });
    call("PutItem", json!({ "TableName": table.name, "Item": item }));
    let error = locks.lock("k").try_acquire().await.unwrap_err();
    assert!(error.is_misconfigured() && error.to_string().contains("each region"), "{error}");
}

#[tokio::test]
async fn the_checks_report_a_time_to_live_that_deletes_nothing() {
    let table = Table::new();
    let locks = table.client().await;
    assert!(problems(&locks).await[0].contains("time to live is off"));
    for (attribute, expected) in [("ttl", Some("`ttl_attribute=ttl`")), ("expires_at", None)] {
        let description = json!({ "TimeToLiveStatus": "ENABLED", "AttributeName": attribute });
        let body = json!({ "TimeToLiveDescription": description });
        table.answer("DescribeTimeToLive", 1, move |_| Some(response(200, &body)));
        let found = problems(&locks).await.pop();
        assert_eq!(found.is_some(), expected.is_some(), "{found:?}");
        assert!(found.unwrap_or_default().contains(expected.unwrap_or_default()));
    }
}

#[tokio::test]
async fn a_time_to_live_that_is_denied_or_not_reported_is_unknown() {
    let table = Table::new();
    let locks = table.client().await;
    for answer in [
        refusal(400, "AccessDeniedException", "not authorized"),
        refusal(400, "UnknownOperationException", ""),
        response(200, &json!({})),
        response(200, &json!({ "TimeToLiveDescription": { "TimeToLiveStatus": "ENABLED" } })),
    ] {
        table.answer("DescribeTimeToLive", 1, move |_| Some(answer.clone()));
        let Finding { what, advice, .. } = locks.examine().await.unwrap().pop().unwrap();
        assert!(what.contains("time to live is unknown") && advice.is_none(), "{what}");
    }
}

/// dynalite deletes nothing, and DynamoDB can take days.
///
/// Covers T1.
#[tokio::test]
async fn one_attempt_by_a_new_process_takes_an_expired_lock() {
    const TTL: Duration = Duration::from_secs(4);
    let table = Table::new();
    table.client().await.lock("k").ttl(TTL).acquire().await.unwrap().forget();
    tokio::time::sleep(TTL + 5 * SECOND).await;
    table.client().await.lock("k").try_acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test]
async fn three_permissions_and_consistent_reads_are_enough() {
    let table = Table::new();
    table.relay.script(|request| match action(request) {
        "GetItem" if request.text().contains(r#""ConsistentRead":true"#) => Some(forward(request)),
        "PutItem" | "DescribeTable" => Some(forward(request)),
        _ => Some(refusal(400, "AccessDeniedException", "not authorized")),
    });
    let locks = table.try_client("&list=off").await.unwrap();
    assert!(!locks.capabilities().has(Capability::List));
    let once = lock_recipes::Once::new(&locks, "payment", DAY).unwrap();
    let _outcome = once.run("42", async |_| std::io::Result::Ok(())).await.unwrap();
    assert_eq!(problems(&locks).await, [""; 0]);

    let error = table.client().await.list("").next_page().await.unwrap_err();
    assert!(error.is_denied() && error.to_string().contains("`dynamodb:Scan`"), "{error}");
    let scan = table.relay.take_requests().into_iter().find(|it| action(it) == "Scan").unwrap();
    assert!(scan.text().contains(r#""ConsistentRead":true"#));
}
