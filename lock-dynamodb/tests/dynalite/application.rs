//! The application's own client, and its source of credentials.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::{Duration, SystemTime};

use aws_config::SdkConfig;
use aws_credential_types::Credentials;
use aws_credential_types::credential_fn::provide_credentials_fn;
use aws_credential_types::provider::SharedCredentialsProvider;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use lock_core::LockClient;
use lock_dynamodb::aws_sdk_dynamodb::Client;
use lock_dynamodb::aws_sdk_dynamodb::config::retry::RetryConfig;
use lock_dynamodb::aws_sdk_dynamodb::config::{BehaviorVersion, Region};
use lock_dynamodb::{DynamoDbConfig, DynamoDbProvider};
use lock_harness::http::Message;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::responses::survives_lost_responses;
use crate::support::{Table, action, forward, key_id, refusal};

const SECOND: Duration = Duration::from_secs(1);

/// An HTTP client that sends every request to one loopback port.
#[derive(Debug)]
struct Loopback(u16);

impl HttpConnector for Loopback {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let body = str::from_utf8(request.body().bytes().unwrap()).unwrap();
        let message = Message::new("POST / HTTP/1.1", body).with("host", "localhost");
        let message = request.headers().iter().fold(message, |it, (k, v)| it.with(k, v));
        let port = self.0;
        HttpConnectorFuture::new(async move {
            let reply = spawn_blocking(move || message.send_to(port)).await.unwrap();
            let reply = reply.map_err(|error| ConnectorError::io(error.into()))?;
            let status: u16 = reply.line.split(' ').nth(1).unwrap().parse().unwrap();
            let mut response = HttpResponse::new(status.try_into().unwrap(), reply.text().into());
            for name in ["date", "x-amzn-requestid"] {
                if let Some(value) = reply.header(name) {
                    response.headers_mut().insert(name, value.to_owned());
                }
            }
            Ok(response)
        })
    }
}

/// Returns settings whose keys last for 20 seconds, and are named after the call that returned
/// them. The second call takes `delay`.
fn settings(table: &Table, delay: Duration, calls: &Arc<AtomicU32>) -> SdkConfig {
    let calls = Arc::clone(calls);
    let source = provide_credentials_fn(move || {
        let call = calls.fetch_add(1, SeqCst);
        async move {
            sleep(if call == 1 { delay } else { Duration::ZERO }).await;
            let expiry = Some(SystemTime::now() + 20 * SECOND);
            Ok(Credentials::new(format!("KEY{call}"), "s3cret", None, expiry, "test"))
        }
    });
    let port = table.relay.port;
    SdkConfig::builder()
        .region(Region::new("eu-west-1"))
        .endpoint_url(format!("http://127.0.0.1:{port}"))
        .credentials_provider(SharedCredentialsProvider::new(source))
        .retry_config(RetryConfig::adaptive().with_max_attempts(5))
        .http_client(http_client_fn(move |_, _| SharedHttpConnector::new(Loopback(port))))
        .build()
}

async fn connect(config: DynamoDbConfig) -> LockClient {
    LockClient::new(DynamoDbProvider::connect(config.connect_timeout(60 * SECOND)).await.unwrap())
}

#[tokio::test]
async fn its_retries_are_off_for_our_requests_only() {
    let table = Table::new();
    let settings = settings(&table, Duration::ZERO, &Arc::default());
    let config = DynamoDbConfig::new(&table.name);
    survives_lost_responses(&table, &connect(config.clone().sdk_config(&settings)).await).await;

    let client =
        Client::new(&settings.to_builder().behavior_version(BehaviorVersion::latest()).build());
    survives_lost_responses(&table, &connect(config.client(client.clone())).await).await;
    table.answer("ListTables", 1, |_| Some(refusal(500, "InternalServerError", "sorry")));
    client.list_tables().send().await.unwrap();
}

#[tokio::test]
async fn expired_keys_are_replaced_and_the_request_is_sent_again() {
    let table = Table::new();
    let settings = settings(&table, Duration::ZERO, &Arc::default());
    let locks = connect(DynamoDbConfig::new(&table.name).sdk_config(&settings)).await;
    table.answer("PutItem", 1, |_| Some(refusal(400, "ExpiredTokenException", "")));
    let guard = locks.lock("k").try_acquire().await.unwrap();
    let requests = table.relay.take_requests();
    let keys = Vec::from_iter(requests.iter().filter(|it| action(it) == "PutItem").map(key_id));
    assert!(keys.len() == 2 && keys[0] != keys[1], "{keys:?}");

    // If the new keys are rejected too, the lock is kept while better ones may arrive.
    table.relay.script(|_| Some(refusal(400, "ExpiredTokenException", "")));
    assert!(guard.renew().await.unwrap_err().is_unavailable());
    table.relay.script(|request| Some(forward(request)));
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_source_that_hangs_for_longer_than_the_ttl_costs_no_lock() {
    let table = Table::new();
    let calls = Arc::default();
    let settings = settings(&table, 10 * SECOND, &calls);
    let locks = connect(DynamoDbConfig::new(&table.name).sdk_config(&settings)).await;
    let guard = locks.lock("k").ttl(9 * SECOND).acquire().await.unwrap();
    let give_up = Instant::now() + 60 * SECOND;
    while !table.relay.take_requests().iter().any(|request| key_id(request) == "KEY1") {
        assert!(guard.is_held() && Instant::now() < give_up);
        sleep(SECOND / 10).await;
    }
    guard.release().await.unwrap();
    assert_eq!(calls.load(SeqCst), 2);
}
