//! `/public/{log}`: appends by writers without an account, who pay with a [proof of work](crate::work).
//!
//! `GET` returns a challenge. `POST` checks the proof before it reads the body or calls a core, so an invalid request costs two hashes.

mod throttle;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::map_response;
use axum::response::Response;
use axum::routing::get;
use pyralog_formats::batch::{BuilderConfig, Record, RowsBuilder};
use pyralog_wire::message::{DescribeProperties, LogProperties, LogProperty};
use pyralog_wire::{ErrorCode, ErrorReply, Retry};
use serde_json::json;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Duration, Instant, sleep, timeout};

use self::throttle::{Throttle, Ticket, Turn};
use super::retry::append_with_retry;
use super::{NodeClock, RecordsContext, ask, number, parameters, unknown_parameter};
use crate::api_error::{ApiError, answer, json_line};
use crate::limits::{
    CHALLENGE_LIFETIME, PUBLIC_LOOKUPS_MAX, PUBLIC_RECORD_BYTES_MAX, PUBLIC_WAIT_MAX, WORK_BITS_MAX,
};
use crate::work::Challenges;

struct PublicLogs {
    /// The context with the server's own rights.
    own: Arc<RecordsContext>,
    started: Instant,
    lookups: Semaphore,
    /// The channel has no receivers. It lends its value to one handler at a time.
    state: watch::Sender<Admission>,
}

struct Admission {
    challenges: Challenges,
    throttles: BTreeMap<String, Throttle>,
}

/// A ticket that leaves its queue when the request ends or is cancelled.
struct Waiter<'a> {
    logs: &'a PublicLogs,
    log: &'a str,
    ticket: Ticket,
}

/// Builds the routes. `key` must be random and secret.
pub(crate) fn router(own: Arc<RecordsContext>, key: [u8; 32]) -> Router {
    let state = Admission { challenges: Challenges::new(key), throttles: BTreeMap::new() };
    let (lookups, state) = (Semaphore::new(PUBLIC_LOOKUPS_MAX), watch::Sender::new(state));
    let allow_any_origin = async |mut response: Response| {
        let any = HeaderValue::from_static("*");
        response.headers_mut().insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, any);
        response
    };
    Router::new()
        .route("/public/{log}", get(challenge).post(append))
        .route_layer(map_response(allow_any_origin))
        .with_state(Arc::new(PublicLogs { own, started: Instant::now(), lookups, state }))
}

async fn challenge(
    State(logs): State<Arc<PublicLogs>>,
    Path(log): Path<String>,
    uri: Uri,
) -> Result<Response, ApiError> {
    let wanted: u8 = parameter(&uri, "bits")?.map_or(Ok(0), |it| number("bits", &it))?;
    if wanted > WORK_BITS_MAX {
        return Err(ApiError::invalid(format!("bits={wanted}: the maximum is {WORK_BITS_MAX}")));
    }
    logs.look_up(&log).await?;
    let bits = logs.throttle(&log, Throttle::bits).unwrap_or_default().max(wanted);
    let challenge = logs.change(|it, now| it.challenges.issue(now, &log, bits));
    let seconds = CHALLENGE_LIFETIME.as_secs();
    Ok(document(&json!({ "challenge": challenge, "bits": bits, "expires_in": seconds })))
}

async fn append(
    State(logs): State<Arc<PublicLogs>>,
    Path(log): Path<String>,
    request: Request,
) -> Result<Response, ApiError> {
    let missing = || ApiError::invalid("proof is missing: GET this path for a challenge");
    let proof = parameter(request.uri(), "proof")?.ok_or_else(missing)?;
    let bits = logs.change(|it, now| it.challenges.redeem(now, &log, &proof));
    let bits = bits.map_err(|it| ApiError::new(StatusCode::FORBIDDEN, "BadProof", it.message()))?;
    if !timeout(PUBLIC_WAIT_MAX, logs.wait_for_turn(&log, bits)).await.unwrap_or(false) {
        let text = "the log is overloaded, and nothing was appended: solve a harder challenge";
        return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, "Overloaded", text));
    }
    let body = timeout(PUBLIC_WAIT_MAX, to_bytes(request.into_body(), PUBLIC_RECORD_BYTES_MAX));
    let value = body.await.map_err(|_| ApiError::body_timeout(PUBLIC_WAIT_MAX))?.map_err(|_| {
        let text = format!("a public record has at most {PUBLIC_RECORD_BYTES_MAX} bytes");
        ErrorReply::new(ErrorCode::BatchTooLarge, text)
    })?;

    let LogProperties { log: id, config, .. } = logs.look_up(&log).await?;
    let partition = logs.own.turn.fetch_add(1, Ordering::Relaxed) % config.partitions;
    let create_time = NodeClock::from_service(&*logs.own.service).await?.now();
    let mut batch = RowsBuilder::new(BuilderConfig::default());
    batch
        .push(&Record { key: None, value: Some(&value), headers: &[], create_time })
        .expect("the record is small");
    let batch = batch.finish(None).expect("the batch is not empty");
    let appended =
        append_with_retry(&logs.own, (id, partition), None, batch).await.map_err(|error| {
            let is_unknown = error.retry == Retry::UnknownOutcome;
            let outcome = if is_unknown {
                "the record may have been appended"
            } else {
                "nothing was appended"
            };
            ApiError::from(error).misdirected_as_unavailable().append_message(outcome)
        })?;
    Ok(document(&json!({ "partition": partition, "offset": appended.base_offset.get() })))
}

impl PublicLogs {
    /// Describes a public log, and updates its throttle. The error does not reveal whether a private log exists.
    async fn look_up(&self, name: &str) -> Result<LogProperties, ApiError> {
        let _permit = self.lookups.acquire().await;
        let request = DescribeProperties { name: name.to_owned() };
        let found = match ask!(self.own.service, DescribeProperties, request) {
            Ok((log, _)) => LogProperty::public_rate(&log.properties).map(|rate| (log, rate)),
            Err(error) if error.is(ErrorCode::UnknownLog) => None,
            Err(error) => return Err(error.into()),
        };
        let Some((log, rate)) = found else {
            self.change(|it, _| it.throttles.remove(name));
            return Err(
                ErrorReply::new(ErrorCode::UnknownLog, "there is no such public log").into()
            );
        };
        self.change(|it, _| {
            it.throttles.entry(name.to_owned()).or_insert_with(|| Throttle::new(rate)).rate = rate;
        });
        Ok(log)
    }

    /// Returns whether the writer is admitted. A log that is no longer public has no throttle, and is rejected later.
    async fn wait_for_turn(&self, log: &str, bits: u8) -> bool {
        let Some(ticket) = self.throttle(log, |it, now| it.enter(now, bits)) else { return true };
        let waiter = Waiter { logs: self, log, ticket };
        loop {
            match self.throttle(log, |it, now| it.poll(now, waiter.ticket)) {
                Some(Turn::Wait(time)) => sleep(time).await,
                turn => return turn != Some(Turn::Displaced),
            }
        }
    }

    fn throttle<T>(&self, log: &str, work: impl FnOnce(&mut Throttle, Duration) -> T) -> Option<T> {
        self.change(|it, now| Some(work(it.throttles.get_mut(log)?, now)))
    }

    fn change<T>(&self, work: impl FnOnce(&mut Admission, Duration) -> T) -> T {
        let mut result = None;
        self.state.send_modify(|it| result = Some(work(it, self.started.elapsed())));
        result.expect("the channel calls the function")
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.logs.throttle(self.log, |it, _| it.leave(self.ticket));
    }
}

/// Returns the value of the only query parameter that a route accepts.
fn parameter(uri: &Uri, known: &str) -> Result<Option<String>, ApiError> {
    parameters(uri).try_fold(None, |_, (name, value)| {
        if name == known {
            Ok(Some(value.into_owned()))
        } else {
            Err(unknown_parameter(&name, known))
        }
    })
}

fn document(value: &serde_json::Value) -> Response {
    answer(StatusCode::OK, "application/json", json_line(value))
}
