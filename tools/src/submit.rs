//! `pyralog submit`: appends a record to a public log over HTTP, with a proof of work instead of an account.

use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use pyralog_http::limits::{IDLE_MAX, PUBLIC_RECORD_BYTES_MAX, WORK_BITS_MAX};
use pyralog_http::work;
use pyralog_text::exit::{Failure, Status};
use pyralog_text::terminal::plain;
use reqwest::{Certificate, Client, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::SubmitArgs;
use crate::output::Output;

/// The maximum size of a response. A real one is shorter than 1 KiB.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
struct Challenge {
    challenge: String,
    bits: u8,
}

#[derive(Deserialize, Serialize)]
struct Position {
    partition: u32,
    offset: u64,
}

/// Runs `submit`.
///
/// # Errors
/// Fails if the record is too large, or if the server is unreachable or rejects the record.
pub(crate) fn run(output: Output, args: &SubmitArgs) -> Result<(), Failure> {
    let record = read_record(args)?;
    // A connection would be closed as idle while a hard challenge is solved.
    let mut client = Client::builder().timeout(2 * IDLE_MAX).pool_max_idle_per_host(0);
    if let Some(path) = &args.ca {
        let unusable = |cause: String| Failure::usage(format!("{}: {cause}", path.display()));
        let text = fs::read(path).map_err(|it| unusable(it.to_string()))?;
        client = client.add_root_certificate(
            Certificate::from_pem(&text).map_err(|it| unusable(it.to_string()))?,
        );
    }
    let client = client.build().map_err(|it| unreachable(&it))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(error.to_string()))?;
    let position: Position = runtime.block_on(async {
        let offered = call(client.get(args.url.clone()).query(&[("bits", args.bits)])).await?;
        let request = client.post(args.url.clone()).query(&[("proof", solve(&offered)?)]);
        call(request.body(record)).await
    })?;
    if output.json() {
        return output.document(&json!(position));
    }
    output.line(&format!("partition {} offset {}", position.partition, position.offset))
}

fn read_record(args: &SubmitArgs) -> Result<Vec<u8>, Failure> {
    let (mut record, limit) = (Vec::new(), PUBLIC_RECORD_BYTES_MAX as u64 + 1);
    let mut read = |input: &mut dyn Read| input.take(limit).read_to_end(&mut record);
    let length = match &args.file {
        Some(path) => OpenOptions::new().read(true).open(path).and_then(|mut it| read(&mut it)),
        None => read(&mut io::stdin()),
    };
    match length {
        Ok(..=PUBLIC_RECORD_BYTES_MAX) => Ok(record),
        Ok(_) => Err(Failure::failed(format!(
            "a public record has at most {PUBLIC_RECORD_BYTES_MAX} bytes"
        ))
        .hint("submit the hash of a large file")),
        Err(error) => Err(Failure::failed(format!("cannot read the record: {error}"))),
    }
}

/// Searches for a proof on all cores.
fn solve(Challenge { challenge, bits }: &Challenge) -> Result<String, Failure> {
    let (threads, is_solved) = (
        thread::available_parallelism().map_or(1, usize::from),
        &AtomicBool::new(*bits > WORK_BITS_MAX),
    );
    let search = move |first: usize| {
        let nonces = (first as u64..).step_by(threads).take_while(|_| !is_solved.load(Relaxed));
        work::solve(challenge, *bits, nonces).inspect(|_| is_solved.store(true, Relaxed))
    };
    let proof = thread::scope(|scope| {
        let searches: Vec<_> = (0..threads).map(|it| scope.spawn(move || search(it))).collect();
        searches.into_iter().find_map(|it| it.join().ok()?)
    });
    proof.ok_or_else(|| {
        Failure::failed(format!(
            "the server demands {bits} bits of work, but the maximum is {WORK_BITS_MAX}"
        ))
    })
}

async fn call<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, Failure> {
    let (mut response, mut body) =
        (request.send().await.map_err(|it| unreachable(&it))?, Vec::new());
    while body.len() < RESPONSE_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(|it| unreachable(&it))?
    {
        body.extend(chunk);
    }
    let (status, document) =
        (response.status(), serde_json::from_slice::<Value>(&body).unwrap_or_default());
    let Some(message) = document["error"]["message"].as_str() else {
        return T::deserialize(document).map_err(|_| {
            Failure::failed(format!("the response ({status}) is not from a public log"))
                .hint("the URL has the form http://HOST:7480/public/LOG")
        });
    };
    let failure = Failure::failed(plain(message));
    Err(if status == StatusCode::TOO_MANY_REQUESTS {
        failure.hint("try again, or raise --bits")
    } else {
        failure
    })
}

fn unreachable(error: &reqwest::Error) -> Failure {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    let cause = causes.last().map_or_default(ToString::to_string);
    Failure::new(Status::Unavailable, format!("the request failed: {cause}"))
}
