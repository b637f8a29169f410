//! The errors that the clouds' manuals say to retry.

#![allow(clippy::print_stdout, reason = "the tests report their size")]

use std::sync::Arc;
use std::time::Duration;

use lock_core::Result;
use lock_core::backend::Effect::{NotApplied, Unknown};
use lock_harness::http::{Message, Relay};
use lock_harness::minio::refusal;
use lock_object_store::ObjectStoreProvider;
use lock_testkit::internals::routine_errors::{Routine, Trouble, endure, sweep};

use crate::paced::{as_google, google};
use crate::support::{self, Place, Service, is_link_probe};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cloud {
    S3,
    Azure,
    Google,
}

impl Cloud {
    fn service(self) -> Service {
        if self == Self::Azure { Service::Azure } else { Service::S3 }
    }

    /// `None` closes the connection.
    fn errors(self) -> Vec<Routine<Option<Message>>> {
        let codes = match self {
            Self::S3 => [(500, "InternalError"), (503, "SlowDown"), (400, "RequestTimeout")],
            Self::Azure => {
                [(500, "InternalError"), (503, "ServerBusy"), (500, "OperationTimedOut")]
            }
            Self::Google => [(500, "InternalError"), (503, "ServiceUnavailable"), (502, "")],
        };
        let mut errors =
            Vec::from(codes.map(|(status, code)| (Some(refusal(status, code)), Unknown)));
        errors.extend([
            (Some(refusal(429, "TooManyRequests")), NotApplied),
            (Some(Message::response(408, "")), Unknown),
            (None, Unknown),
        ]);
        errors
    }

    /// Connects to the objects of `shared` through a relay of its own, or to a new place.
    async fn connect(
        self,
        shared: Option<&Place>,
        trouble: Arc<Trouble<Option<Message>>>,
    ) -> (Result<ObjectStoreProvider>, Relay) {
        let mut place = Place::unprobed(self.service());
        if let Some(shared) = shared {
            place.name.clone_from(&shared.name);
        }
        place.trust(&place.url());
        place.relay.script(move |request| {
            let error = (!is_link_probe(request)).then(|| trouble.strike(request.is("PUT")));
            error.flatten().unwrap_or_else(|| match self {
                Self::Google => Some(as_google(request)),
                _ => Some(self.service().forward(request)),
            })
        });
        let provider = match self {
            Self::Google => google(&place).await,
            _ => support::connect(&place.url()).await,
        };
        (provider, place.relay)
    }

    async fn sweep(self) {
        let cases = sweep(&self.errors(), async |trouble| self.connect(None, trouble).await).await;
        println!("{self:?}: {cases} cases");
    }

    async fn endure(self) {
        let place = Place::unprobed(self.service());
        let connect = async |trouble| self.connect(Some(&place), trouble).await;
        println!("{self:?}: {}", endure(Duration::from_secs(600), &self.errors(), connect).await);
    }
}

#[tokio::test]
async fn one_error_changes_no_outcome_on_s3() {
    Cloud::S3.sweep().await;
}

#[tokio::test]
async fn one_error_changes_no_outcome_on_azure() {
    Cloud::Azure.sweep().await;
}

#[tokio::test]
async fn one_error_changes_no_outcome_on_google() {
    Cloud::Google.sweep().await;
}

#[tokio::test]
#[ignore = "a ten-minute measurement; run it by name with `--ignored --nocapture`"]
async fn replicas_endure_random_errors() {
    tokio::join!(Cloud::S3.endure(), Cloud::Azure.endure(), Cloud::Google.endure());
}
