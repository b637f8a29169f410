//! The errors after which Kubernetes' own clients retry.

#![allow(clippy::print_stdout, reason = "the test reports its size")]

use http::{Method, Response};
use lock_core::backend::Effect::{NotApplied, Unknown};
use lock_kubernetes::KubernetesProvider;
use lock_kubernetes::kube::client::Body;
use lock_testkit::internals::routine_errors::{Trouble, sweep};

use crate::support::Namespace;

#[tokio::test]
async fn one_error_changes_no_outcome() {
    let namespace = Namespace::create().await;
    let connect = async |trouble: std::sync::Arc<Trouble<u16>>| {
        let config = namespace.intercepted(move |request, real| {
            let status = trouble.strike(request.method() != Method::GET);
            async move {
                let Some(status) = status else { return real.send(request).await };
                let response = Response::builder().status(status);
                let response =
                    if status == 429 { response.header("retry-after", 1) } else { response };
                Ok(response.body(Body::empty()).unwrap())
            }
        });
        (KubernetesProvider::connect(config).await, ())
    };
    let errors = [(429, NotApplied), (500, Unknown), (503, Unknown), (504, Unknown)];
    println!("{} cases", sweep(&errors, connect).await);
}
