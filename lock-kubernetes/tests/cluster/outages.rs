//! Contention while the API server is restarted, frozen and throttling.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::Method;
use lock_core::{FencingToken, Lease, LockClient};
use lock_harness::kubernetes::{NAMESPACE, Server};
use serde_json::{Value, json};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep};

use crate::support::{Namespace, PATIENCE, until};

const TTL: Duration = Duration::from_secs(4);
const FLOW_CONTROL: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

/// The latest grant, and what was wrong with any so far.
#[derive(Default)]
struct History {
    latest: Option<(Lease, Option<FencingToken>)>,
    grants: u32,
    violations: Vec<String>,
    errors: Vec<String>,
}

async fn contend(locks: LockClient, history: Arc<Mutex<History>>) {
    loop {
        // The faults last for longer than an acquisition keeps trying.
        let guard = match locks.lock("k").ttl(TTL).acquire().await {
            Ok(guard) => guard,
            Err(error) => {
                history.lock().unwrap().errors.push(format!("{error:#}"));
                sleep(Duration::from_millis(200)).await;
                continue;
            }
        };
        {
            let history = &mut *history.lock().unwrap();
            // A grant can expire before its task gets to run.
            if guard.is_held() {
                let token = guard.fencing_token();
                if let Some((earlier, before)) =
                    history.latest.replace((Lease::clone(&guard), token))
                    && (earlier.is_held() || before >= token)
                {
                    history.violations.push(format!("{token:?} was granted after {earlier:?}"));
                }
                history.grants += 1;
            }
        }
        sleep(Duration::from_millis(100)).await;
        let _ = guard.release().await;
    }
}

/// Leaves the service account one request at a time, and rejects all others with 429.
async fn throttle(namespace: &Namespace) {
    let limited = json!({
        "nominalConcurrencyShares": 0, "borrowingLimitPercent": 0, "limitResponse": {"type": "Reject"}
    });
    let level =
        json!({"metadata": {"name": "tight"}, "spec": {"type": "Limited", "limited": limited}});
    namespace
        .expect(Method::POST, &format!("{FLOW_CONTROL}/prioritylevelconfigurations"), level)
        .await;
    let rule = json!({
        "subjects": [{"kind": "ServiceAccount", "serviceAccount": {"name": "worker", "namespace": NAMESPACE}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "namespaces": ["*"]}],
    });
    let spec = json!({"priorityLevelConfiguration": {"name": "tight"}, "matchingPrecedence": 50, "rules": [rule]});
    let schema = json!({"metadata": {"name": "tight"}, "spec": spec});
    namespace.expect(Method::POST, &format!("{FLOW_CONTROL}/flowschemas"), schema).await;
}

/// Covers E1, F1, R-13.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holders_never_overlap_while_the_server_is_throttling_frozen_or_restarted() {
    let namespace = Namespace::on(Arc::new(Server::start()), None).await;
    let history = Arc::new(Mutex::new(History::default()));
    let mut contenders = JoinSet::new();
    let mut logs = Vec::new();
    for _ in 0..3 {
        let (logged, log) = namespace.logged().await;
        logs.push(log);
        for locks in [logged, namespace.locks().await] {
            contenders.spawn(contend(locks, Arc::clone(&history)));
        }
    }
    let makes_progress = async |when: &str| {
        let grants = || history.lock().unwrap().grants;
        let before = grants();
        let began = Instant::now();
        while grants() < before + 6 {
            if began.elapsed() > PATIENCE {
                let lease = namespace.lease("k").await;
                let errors = std::mem::take(&mut history.lock().unwrap().errors);
                panic!("{} grants {when}: {lease:#} {errors:#?}", grants() - before);
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    makes_progress("at the start").await;

    throttle(&namespace).await;
    // The waiters hold back when they are told to, so reads keep the server busy.
    let (reader, log) = namespace.logged().await;
    logs.push(log);
    until(async || {
        let _ = tokio::join!(reader.inspect("k"), reader.inspect("k"), reader.inspect("k"));
        logs.iter().map(|log| log.count("429")).sum::<usize>() >= 30
    })
    .await;
    namespace
        .expect(Method::DELETE, &format!("{FLOW_CONTROL}/flowschemas/tight"), Value::Null)
        .await;
    makes_progress("after the throttling").await;

    namespace.server.freeze(true);
    sleep(2 * TTL).await;
    namespace.server.freeze(false);
    makes_progress("after the freeze").await;

    let server = Arc::clone(&namespace.server);
    spawn_blocking(move || server.restart()).await.unwrap();
    makes_progress("after the restart").await;
    assert!(contenders.try_join_next().is_none(), "a contender panicked");
    assert_eq!(history.lock().unwrap().violations, [""; 0]);
}
