//! Reads, conditionally writes and lists objects. Each takes one request, unless that fails and can
//! be repeated. Nothing is ever deleted, because some servers ignore the condition of a `DELETE`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Extensions, Response, StatusCode};
use lock_core::connection::{Credentials, Login, wrong_protocol};
use lock_core::{Error, ErrorKind, Result};
use lock_register::{HttpClock, Repeats, Throttle, Time};
use object_store::list::PaginatedListOptions;
use object_store::path::Path;
use object_store::{Attribute, Attributes, GetOptions, PutMode, PutOptions, UpdateVersion};

use crate::clouds::{Dialect, Opened};
use crate::config::ObjectStoreConfig;
use crate::error::{self, Refusal, header};
use crate::retention::{LONGEST_KEEP, Retention};
use crate::spacing::WriteSpacing;
use crate::transport::{Exchange, Slot, is_ours};

/// The name of the metadata with the time until which an object must be kept, in seconds since the
/// Unix epoch. An object without it is not ours.
pub(crate) const KEEP: &str = "leaseholdkeep";

pub(crate) struct Bucket {
    pub(crate) opened: Opened,
    pub(crate) dialect: &'static Dialect,
    /// The bucket, as messages name it.
    pub(crate) place: String,
    pub(crate) path: String,
    pub(crate) spacing: WriteSpacing,
    /// Whether the server wants ETags without their quotes.
    pub(crate) strips_quotes: AtomicBool,
    /// Makes a rejection temporary if earlier requests were accepted.
    login: Login,
    has_responded: AtomicBool,
    clock: HttpClock,
    pub(crate) throttle: Throttle,
}

/// An object's version and content.
pub(crate) type Object = (String, Bytes);

/// What a write puts into an object.
#[derive(Clone)]
pub(crate) struct Content {
    pub(crate) bytes: Bytes,
    /// How long the object must be kept.
    pub(crate) keep: Duration,
    /// Whether it has leases that someone other than the writer needs to renew.
    pub(crate) has_other_holders: bool,
}

impl Content {
    /// Describes one of the probe's objects.
    pub(crate) fn for_probe(bytes: impl Into<Bytes>) -> Self {
        Self { bytes: bytes.into(), keep: LONGEST_KEEP, has_other_holders: false }
    }
}

/// The outcome of a conditional write.
#[derive(Debug)]
pub(crate) enum Put {
    Written(Retention),
    /// The object does not have the expected version.
    Mismatch,
    /// Another write was in progress or too recent, so the version was not compared.
    Busy,
}

/// A response, and what the library has made of it.
struct Reply<T> {
    response: Response<Bytes>,
    sent_at: SystemTime,
    output: Option<T>,
}

impl Bucket {
    pub(crate) async fn open(config: &ObjectStoreConfig) -> Result<Self> {
        let opened = config.cloud.open(config).await?;
        let dialect = config.cloud.dialect();

        // Some consoles show an endpoint that ends with the bucket's name. Requests would then name
        // the bucket twice, and reach different objects than a client with the plain endpoint.
        let segments = opened.endpoint.iter().flat_map(|url| url.split('/').skip(3));
        if segments.last().is_some_and(|last| last == config.bucket && last != opened.account) {
            let message =
                format!("the endpoint ends with the {}'s name; remove it", dialect.bucket);
            return Err(Error::misconfigured(message));
        }

        let place = format!("the {} `{}`", dialect.bucket, config.bucket);
        Ok(Self {
            spacing: WriteSpacing::new(config.cloud.write_interval(opened.endpoint.as_deref())),
            opened,
            dialect,
            login: Login::new(&*place, Credentials::default()),
            place,
            path: config.path.clone(),
            strips_quotes: AtomicBool::new(false),
            has_responded: AtomicBool::new(false),
            clock: HttpClock::new().with_skew(config.settings.skew),
            throttle: Throttle::default(),
        })
    }

    /// Reads an object, given its name within the URL's path.
    pub(crate) async fn get(&self, name: &str) -> Result<(Option<Object>, Time)> {
        repeating(self.throttle.begin_read(), || self.get_once(name)).await
    }

    async fn get_once(&self, name: &str) -> Result<(Option<Object>, Time)> {
        let path = self.path_of(name)?;
        let send = |extensions| {
            self.opened.store.get_opts(&path, GetOptions { extensions, ..GetOptions::default() })
        };
        let Reply { response, sent_at, .. } = self.call(Some(self.dialect.marker), send).await?;
        let version = header(&response, self.dialect.version).filter(|it| !it.is_empty());
        let object = match (response.status(), version) {
            (StatusCode::OK, Some(version)) => Some((version.to_owned(), self.content(&response)?)),
            _ if Refusal::of(&response) == Refusal::Absent => None,
            _ => return Err(self.explain(&response, self.dialect.to_read, &path)),
        };
        self.has_responded.store(true, Ordering::Relaxed);
        Ok((object, self.time(&response, sent_at)?))
    }

    fn content(&self, response: &Response<Bytes>) -> Result<Bytes> {
        if header(response, "x-amz-replication-status") == Some("REPLICA") {
            return Err(Error::misconfigured(format!(
                "{} is a replica, which lags behind its source; use the source bucket",
                self.place
            )));
        }
        if !is_ours(response.headers(), self.dialect.marker) {
            let message = "the object was not written by leasehold; choose another key or path";
            return Err(Error::new(ErrorKind::Foreign, message));
        }

        // Without either header, a body that was cut short would look complete.
        match header(response, "content-length").or(header(response, "transfer-encoding")) {
            Some(_) => Ok(response.body().clone()),
            None => Err(error::not_from_store(200)),
        }
    }

    /// Writes an object if it has the version `expected`, where `None` means that it is absent.
    pub(crate) async fn put(
        &self,
        name: &str,
        expected: Option<&str>,
        content: Content,
    ) -> Result<Put> {
        self.spacing.wait(name).await;
        let send = || self.put_once(name, expected, &content);
        let put = repeating(self.throttle.begin_write(), send).await?;
        match put {
            Put::Written(_) => self.spacing.record_write(name, content.has_other_holders),
            Put::Busy => self.spacing.record_refusal(name),
            Put::Mismatch => {}
        }
        Ok(put)
    }

    async fn put_once(&self, name: &str, expected: Option<&str>, content: &Content) -> Result<Put> {
        let path = self.path_of(name)?;
        let options = self.put_options(expected, content.keep);
        let send = |extensions| {
            let options = PutOptions { extensions, ..options.clone() };
            self.opened.store.put_opts(&path, content.bytes.clone().into(), options)
        };
        let is_paced = !self.spacing.interval.is_zero();

        let mut refusals = 0;
        loop {
            let Reply { response, output, .. } = self.call(None, send).await?;
            if output.is_some() && header(&response, self.dialect.version).is_some() {
                return Ok(Put::Written(Retention::of(&response, is_paced)));
            }

            match Refusal::of(&response) {
                Refusal::Mismatch => return Ok(Put::Mismatch),
                Refusal::Absent if expected.is_some() => return Ok(Put::Mismatch),
                Refusal::Conflict => return Ok(Put::Busy),
                _ if self.is_too_soon(&response) => refusals += 1,
                _ => return Err(self.explain(&response, self.dialect.to_write, &path)),
            }
            if !self.spacing.wait_for_gap(refusals).await {
                return Ok(Put::Busy);
            }
        }
    }

    /// Returns whether the response to a write only says that someone has just written the object.
    fn is_too_soon(&self, response: &Response<Bytes>) -> bool {
        let asked = header(response, "retry-after").and_then(|seconds| seconds.parse().ok());
        let asks_for_more = asked.is_some_and(|it| Duration::from_secs(it) > self.spacing.interval);
        Refusal::of(response) == Refusal::RateLimit
            && !self.spacing.interval.is_zero()
            && !asks_for_more
    }

    fn put_options(&self, expected: Option<&str>, keep: Duration) -> PutOptions {
        let mode = expected.map_or(PutMode::Create, |version| {
            let strips_quotes = self.strips_quotes.load(Ordering::Relaxed);
            let version = if strips_quotes { version.trim_matches('"') } else { version };
            let version = Some(version.to_owned());
            PutMode::Update(UpdateVersion { e_tag: version.clone(), version })
        });

        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let keep_until = now.saturating_add(keep).as_secs().saturating_add(1);
        let attributes = Attributes::from_iter([
            // Google's caches ignore this header in a request, so the object has to carry it.
            (Attribute::CacheControl, "no-store".to_owned()),
            (Attribute::ContentType, "application/json".to_owned()),
            (Attribute::Metadata(KEEP.into()), keep_until.to_string()),
        ]);
        PutOptions { mode, attributes, ..PutOptions::default() }
    }

    /// Returns up to `limit` names that start with `prefix`, and the token of the next page.
    pub(crate) async fn list(
        &self,
        prefix: &str,
        token: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<String>, Option<String>, Time)> {
        repeating(self.throttle.begin_read(), || self.list_once(prefix, token, limit)).await
    }

    async fn list_once(
        &self,
        prefix: &str,
        token: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<String>, Option<String>, Time)> {
        let prefix = format!("{}{prefix}", self.path);
        let send = |extensions| {
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                max_keys: Some(limit),
                page_token: token.map(str::to_owned),
                extensions,
                ..PaginatedListOptions::default()
            };
            self.opened.store.list_paginated(Some(&prefix), options)
        };
        let Reply { response, sent_at, output } = self.call(None, send).await?;

        // The parser would take any other document for an empty listing.
        let body = String::from_utf8_lossy(response.body());
        let end_tags = ["</ListBucketResult>", "</EnumerationResults>"];
        let is_listing = end_tags.into_iter().any(|tag| body.contains(tag));
        let Some(page) = output.filter(|_| is_listing) else {
            return Err(self.explain(&response, self.dialect.to_list, &prefix));
        };

        let objects = page.result.objects.iter();
        let names = objects.filter_map(|object| object.location.as_ref().strip_prefix(&self.path));
        Ok((names.map(str::to_owned).collect(), page.page_token, self.time(&response, sent_at)?))
    }

    /// Makes a request, and signs and sends it once more if the store rejects its credentials.
    async fn call<T, F>(
        &self,
        marker: Option<&'static str>,
        send: impl Fn(Extensions) -> F,
    ) -> Result<Reply<T>>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let is_read = marker.is_some();
        let distrusts_connection = self.opened.endpoint.is_some();

        let mut is_repeat = false;
        loop {
            let slot = Slot::new(marker, distrusts_connection);
            let output = send(slot.extensions()).await;
            let Some(Exchange { sent, sent_at, response }) = slot.take() else {
                return Err(match output {
                    Ok(_) => error::not_from_store(0),
                    Err(cause) => error::unsent(&cause),
                });
            };

            let response = response?;
            let refusal = Refusal::of(&response);
            self.record_throttling(&response, refusal, is_read);
            if refusal != Refusal::Login {
                self.login.observe(Ok(()))?;
                return Ok(Reply { response, sent_at, output: output.ok() });
            }

            // Ask for new credentials, so that the next request can be signed with them.
            (self.opened.reject)(sent);
            if is_repeat {
                return self.login.observe(Err(error::explain(&response, &self.place, "")));
            }
            is_repeat = true;
        }
    }

    fn record_throttling(&self, response: &Response<Bytes>, refusal: Refusal, is_read: bool) {
        let status = match refusal {
            _ if !is_read && self.is_too_soon(response) => return,
            Refusal::Overload => 429,
            _ => response.status().as_u16(),
        };
        self.throttle.record(status, header(response, "retry-after"), header(response, "date"));
    }

    /// Returns the error for a request for `target`, which `needs` these permissions.
    fn explain(&self, response: &Response<Bytes>, needs: &str, target: impl AsRef<str>) -> Error {
        let needs = format!("for `{}`, this needs {needs}", target.as_ref());
        let error = error::explain(response, &self.place, &needs);
        // A strange first response shows a wrong setting, and a later one a passing fault.
        match error::is_strange(response) && !self.has_responded.load(Ordering::Relaxed) {
            true => wrong_protocol(self.dialect.name).with_source(error),
            false => error,
        }
    }

    fn time(&self, response: &Response<Bytes>, sent_at: SystemTime) -> Result<Time> {
        self.clock.read_since(header(response, "date"), header(response, "age"), sent_at)
    }

    fn path_of(&self, name: &str) -> Result<Path> {
        // `Path::from` would percent-encode the name.
        let path = Path::parse(format!("{}{name}", self.path));
        path.map_err(|_| Error::misconfigured("the path is not valid in an object's name"))
    }
}

/// Makes a request, and repeats it after a passing error if `repeats` allows that.
async fn repeating<T, F>(mut repeats: Repeats<'_>, request: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    loop {
        let result = request().await;
        if !repeats.wait_after(result.as_ref().err()).await {
            return result;
        }
    }
}
