//! Dumps the emulators of the cloud stores, with one JSON value per line.

use lock_harness::dynamodb;
use lock_harness::http::Message;
use serde_json::{Value, json};

/// Returns the items of the table `locks`, as `PutItem` takes them.
pub(super) fn dump_table(server: &dynamodb::Server) -> String {
    let scan: Value =
        serde_json::from_str(&server.call("Scan", r#"{"TableName":"locks"}"#)).unwrap();
    assert_eq!(scan.get("LastEvaluatedKey"), None, "the table has more than one page");

    let mut items = Vec::from_iter(scan["Items"].as_array().unwrap().iter().map(Value::to_string));
    items.sort();
    items.join("\n")
}

/// Returns the name, the metadata `leaseholdkeep` and the content of each object in the bucket
/// `locks`, other than the probe's random data.
///
/// `listing` is the query that lists the bucket, and the XML element that has an object's name.
pub(super) fn dump_bucket(
    port: u16,
    request: fn(&str, &str, &str) -> Message,
    (query, element): (&str, &str),
    metadata: &str,
) -> String {
    let get = |place: &str| {
        let response = request("GET", place, "").send_to(port).unwrap();
        assert_eq!(response.target(), "200", "{place}: {}", response.text());
        response
    };

    let listing = get(&format!("locks?{query}"));
    let start = format!("<{element}>");
    let names = listing.text().split(&start).skip(1).filter_map(|rest| rest.split('<').next());
    let names = names.filter(|name| !name.contains("/probe/") || name.ends_with("/verdict"));

    let line = |name: &str| {
        let object = get(&format!("locks/{name}"));
        // The verdict names the server, which will be on another port when this is loaded.
        let content = object.text().replace(&format!("127.0.0.1:{port}"), "SERVER");
        json!([name, object.header(metadata).unwrap(), content]).to_string()
    };
    Vec::from_iter(names.map(line)).join("\n")
}
