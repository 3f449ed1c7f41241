//! The HTTP gateway, which verifies submissions and appends them under its own account.
//!
//! The log is its only state. It reads the nullifiers from the records, and appends only if the log has not grown since.
//! A nullifier is therefore stored at most once, whatever the number of gateways and restarts.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use prometheus_client::metrics::{counter::Counter, family::Family};
use prometheus_client::registry::Registry;
use pyralog_client::{Client, FetchedRecord, Record, Retention, StartFrom, Timestamp};
use pyralog_formats::hex::to_hex;
use pyralog_formats::text::without_bom;
use pyralog_network_program::cluster::explain;
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, print, until_stopped};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Semaphore};

use crate::admission::{
    Arrival, GATEWAY_TOLERANCE_US, Nullifiers, READER_TOLERANCE_US, Rejection, check_proof,
    open_record,
};
use crate::logs::{Group, LogCursor};
use crate::rules::{GroupFile, PROOF_HEADER, Submission, VALUE_BYTES_MAX};
use crate::{GroupArgs, to_json};

/// The size of a request: the largest value in Base64, and the envelope.
const BODY_BYTES_MAX: usize = VALUE_BYTES_MAX / 3 * 4 + 4096;

/// The number of requests in progress. They take a few seconds to verify, and less than 1 GiB of memory.
const REQUESTS_MAX: usize = 256;

/// The time for an upload. It allows for the largest request over a slow Tor circuit.
const UPLOAD_MAX: Duration = Duration::from_mins(1);

/// The time for a request to get its turn and finish. It covers an election, and is below the usual timeout of a proxy.
const RESPONSE_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub struct GatewayArgs {
    #[command(flatten)]
    group: GroupArgs,
    /// Serve plain HTTP on this address; put a TLS proxy or an onion service in front of it
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7680")]
    listen: SocketAddr,
    /// Allow an address other than loopback, although the records are not encrypted in transit
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    metrics: MetricsArgs,
}

struct Service {
    /// Each append depends on the previous one, so requests take turns.
    gateway: Mutex<Gateway>,
    requests: Semaphore,
    submissions: Family<[(&'static str, &'static str); 1], Counter>,
}

struct Gateway {
    client: Client,
    group: Group,
    records: LogCursor,
    nullifiers: Nullifiers,
    /// The encoded group file, and its version.
    group_file: Option<(u64, Bytes)>,
}

pub(crate) async fn run(arguments: GatewayArgs) -> Result<(), Failure> {
    let GatewayArgs { group: GroupArgs { log, cluster }, listen, insecure, metrics } = arguments;
    if !listen.ip().is_loopback() && !insecure {
        return Err(Failure::usage("the gateway has no TLS, so it listens only on loopback")
            .hint("use a TLS proxy on this host, or pass --insecure"));
    }
    let service = Arc::new(Service {
        gateway: Mutex::new(Gateway::start(cluster.connect().await?, &log).await?),
        requests: Semaphore::new(REQUESTS_MAX),
        submissions: Family::default(),
    });
    let mut registry = Registry::with_prefix("pyralog_network_anonymous");
    registry.register("submissions", "Submissions by result", service.submissions.clone());
    metrics.serve(registry).await?;
    let failed = |error| Failure::failed(format!("cannot listen on {listen}: {error}"));
    let listener = TcpListener::bind(listen).await.map_err(failed)?;
    print(format!("http://{}", listener.local_addr().map_err(failed)?))?;
    let routes = Router::new().route("/group", get(get_group)).route("/records", post(post_record));
    let server = axum::serve(listener, routes.with_state(service));
    until_stopped(async { server.await.map_err(failed) }).await
}

async fn get_group(State(service): State<Arc<Service>>) -> Response {
    let Ok(_permit) = service.requests.try_acquire() else { return unavailable(None) };
    match in_time(async { service.gateway.lock().await.group_file().await }).await {
        Ok(file) => respond(StatusCode::OK, file),
        Err(failure) => unavailable(Some(&failure)),
    }
}

async fn post_record(State(service): State<Arc<Service>>, body: Body) -> Response {
    let outcome = match service.requests.try_acquire() {
        Ok(_permit) => match receive(body).await {
            Some((submission, value)) => {
                let submit =
                    async { service.gateway.lock().await.submit(&submission, &value).await };
                in_time(submit).await.map_err(Some)
            }
            None => Ok(Err(Rejection::Malformed)),
        },
        Err(_) => Err(None),
    };
    let stored = |status, offset| respond(status, format!("{}\n", json!({ "offset": offset })));
    let (result, response) = match outcome {
        Ok(Ok(offset)) => ("appended", stored(StatusCode::CREATED, offset)),
        Ok(Err(Rejection::Used { offset, is_retry: true })) => {
            ("retry", stored(StatusCode::OK, offset))
        }
        Ok(Err(rejection)) => {
            let (result, status) = match rejection {
                Rejection::Malformed => ("malformed", StatusCode::BAD_REQUEST),
                Rejection::InvalidProof => ("invalid", StatusCode::FORBIDDEN),
                Rejection::Used { .. } => ("used", StatusCode::CONFLICT),
                Rejection::WrongPeriod | Rejection::OutdatedGroup => ("outdated", StatusCode::GONE),
            };
            (result, error(status, &rejection.to_string()))
        }
        Err(failure) => ("unavailable", unavailable(failure.as_ref())),
    };
    service.submissions.get_or_create(&[("result", result)]).inc();
    response
}

async fn in_time<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Err(Failure::failed("the cluster has not responded in time"));
    tokio::time::timeout(RESPONSE_MAX, Box::pin(request)).await.unwrap_or_else(late)
}

async fn receive(body: Body) -> Option<(Submission, Vec<u8>)> {
    let bytes =
        tokio::time::timeout(UPLOAD_MAX, to_bytes(body, BODY_BYTES_MAX)).await.ok()?.ok()?;
    let submission: Submission = serde_json::from_slice(without_bom(&bytes)).ok()?;
    let value = BASE64_STANDARD.decode(&submission.value).ok()?;
    (value.len() <= VALUE_BYTES_MAX).then_some((submission, value))
}

/// Logs the failure, which describes the cluster and is not for senders to see.
fn unavailable(failure: Option<&Failure>) -> Response {
    failure.inspect(|it| tracing::warn!("{}", it.message()));
    error(StatusCode::SERVICE_UNAVAILABLE, "the gateway is unavailable; repeat the same request")
}

fn error(status: StatusCode, message: &str) -> Response {
    respond(status, format!("{}\n", json!({ "error": message })))
}

fn respond(status: StatusCode, body: impl Into<Body>) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body.into()).into_response()
}

impl Gateway {
    async fn start(client: Client, log: &str) -> Result<Self, Failure> {
        let group = Group::load(&client, log).await?;
        let (rules, found) = (&group.rules, client.describe_log(log).await.map_err(explain)?);
        if found.id.get() != rules.definition.log_id {
            let message = format!("{log} was replaced, so the used nullifiers are lost");
            return Err(Failure::failed(message).hint("set up a new group"));
        }
        // A record of a period that is still open is at most this old.
        let window_us = rules.period_us() + 2 * READER_TOLERANCE_US;
        let Retention { age_ms, bytes, .. } = found.config.retention;
        if bytes > 0 || (1..window_us.cast_unsigned() / 1000).contains(&age_ms) {
            let message = format!("the retention of {log} could delete the used nullifiers");
            return Err(Failure::failed(message)
                .hint("retain records for a period and 10 minutes, without a size limit"));
        }
        let now = client.now();
        let from = StartFrom::Time(Timestamp::new(now.get() - window_us - rules.period_us()));
        let start = client.find_offset(log, 0, from).await.map_err(explain)?.offset;
        let records = LogCursor::open(&client, log, start.get()).await?;
        let mut nullifiers = Nullifiers::default();
        nullifiers.close_before(rules.period_at(now, -GATEWAY_TOLERANCE_US));
        let mut gateway = Self { client, group, records, nullifiers, group_file: None };
        gateway.read_nullifiers().await?;
        Ok(gateway)
    }

    async fn group_file(&mut self) -> Result<Bytes, Failure> {
        self.group.refresh().await?;
        let Group { rules, proving_key, members, .. } = &self.group;
        let version = members.version();
        self.group_file.take_if(|(cached, _)| *cached != version);
        let (_, file) = self.group_file.get_or_insert_with(|| {
            let file = GroupFile {
                definition: rules.text.clone(),
                proving_key: BASE64_STANDARD.encode(proving_key),
                version,
                members: members.tree.leaves().iter().map(|it| to_hex(&it.encode())).collect(),
            };
            (version, to_json(&file).into())
        });
        Ok(file.clone())
    }

    /// Returns the offset of the appended record. If the sender disconnects, the future is dropped, and a later request
    /// finds the record in the log if it was appended.
    async fn submit(
        &mut self,
        Submission { envelope, .. }: &Submission,
        value: &[u8],
    ) -> Result<Result<u64, Rejection>, Failure> {
        let header = to_json(envelope);
        let headers = [(PROOF_HEADER, Some(header.as_bytes()))];
        loop {
            self.read_nullifiers().await?;
            self.group.refresh().await?;
            let (Group { rules, members, .. }, now) = (&self.group, self.client.now());
            self.nullifiers.close_before(rules.period_at(now, -GATEWAY_TOLERANCE_US));
            // The nullifier comes first, so that a retry still succeeds after a member was removed.
            let checked = self.nullifiers.check(envelope, value).and_then(|()| {
                check_proof(rules, members, envelope, value, Arrival::Submitted(now))
            });
            if let Err(rejection) = checked {
                return Ok(Err(rejection));
            }
            if self.records.append(&[Record::new(value).with_headers(&headers)]).await? {
                let offset = self.records.next;
                self.nullifiers.insert(envelope, value, offset);
                self.records.next += 1;
                return Ok(Ok(offset));
            }
        }
    }

    async fn read_nullifiers(&mut self) -> Result<(), Failure> {
        let end = self.records.end().await?;
        let insert = |record: &FetchedRecord<'_>, _| {
            if let Some((envelope, value)) = open_record(record) {
                self.nullifiers.insert(&envelope, value, record.offset.get());
            }
            Ok(())
        };
        self.records.read_to(end, insert).await
    }
}
