//! `witness init` and `witness serve`: a witness with its key and its state in one directory.
//!
//! A witness that forgets a tree could cosign a conflicting one. The state is therefore synced before each response, it is
//! created together with the key, and a directory without it is rejected.

use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use pyralog_network_program::metrics::MetricsArgs;
use pyralog_network_program::{Failure, files, print, until_stopped};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::cosigner::{CosignedHeads, Rejection, check_request};
use crate::note::{KeyKind, NOTE_BYTES_MAX, Signer, Verifier, parse_name};

const KEY_FILE: &str = "key";
const STATE_FILE: &str = "state.json";

/// The maximum size of the state. An origin takes less than 400 bytes, and a command line fits fewer than 30,000 of them.
const STATE_BYTES_MAX: u64 = 16 << 20;

/// The arguments of `witness init`.
#[derive(Debug, clap::Args)]
pub struct InitArgs {
    /// New directory for the key and the state
    directory: PathBuf,
    /// Unique name of the witness, such as witness.example.org
    #[arg(long, value_parser = parse_name)]
    name: String,
}

/// The arguments of `witness serve`.
#[derive(Debug, clap::Args)]
pub struct ServeArgs {
    /// Directory that `witness init` has created
    directory: PathBuf,
    /// Public key of a publisher whose tree is cosigned (repeatable). The name of the key is the origin
    #[arg(long = "publisher", value_name = "KEY", required = true)]
    #[arg(value_parser = |text: &str| Verifier::parse(text, KeyKind::Publisher))]
    publishers: Vec<Verifier>,
    /// Address for HTTP requests
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7610")]
    listen: SocketAddr,
    #[command(flatten)]
    metrics: MetricsArgs,
}

struct Witness {
    signer: Signer,
    publishers: Vec<Verifier>,
    state_file: PathBuf,
    heads: CosignedHeads,
}

pub(crate) fn init(arguments: &InitArgs) -> Result<(), Failure> {
    let directory = &arguments.directory;
    std::fs::create_dir_all(directory)
        .map_err(|it| Failure::failed(format!("{}: {it}", directory.display())))?;
    // An empty state beside an existing key would make that witness forget its trees.
    if directory.join(KEY_FILE).exists() {
        return Err(Failure::failed(format!("{} already has a key", directory.display())));
    }
    files::create_secret(&directory.join(STATE_FILE), b"{}")?;
    print(Signer::generate(&directory.join(KEY_FILE), &arguments.name, KeyKind::Witness)?)
}

pub(crate) async fn run(arguments: ServeArgs) -> Result<(), Failure> {
    let ServeArgs { directory, publishers, listen, metrics } = arguments;
    let signer = Signer::load(&directory.join(KEY_FILE), KeyKind::Witness)?;
    let lock = OpenOptions::new().read(true).open(directory.join(KEY_FILE));
    let _lock = lock.ok().filter(|file| file.try_lock().is_ok()).ok_or_else(|| {
        Failure::failed(format!("another process is using {}", directory.display()))
    })?;
    let state_file = directory.join(STATE_FILE);
    let hint = "a witness that has lost its state needs a new key: run `witness init` with a new directory";
    let state = files::read(&state_file, STATE_BYTES_MAX).map_err(|it| it.hint(hint))?;
    let heads = serde_json::from_slice(&state).map_err(|error| {
        Failure::failed(format!("{}: {error}", state_file.display())).hint(hint)
    })?;

    let requests = Family::<[(&str, u16); 1], Counter>::default();
    let mut registry = Registry::with_prefix("pyralog_network_witness");
    registry.register("requests", "Requests for a cosignature, by HTTP status", requests.clone());
    let metrics = metrics.serve(registry).await?;
    let unavailable = |error| Failure::failed(format!("cannot listen on {listen}: {error}"));
    let listener = TcpListener::bind(listen).await.map_err(unavailable)?;
    let (address, key) = (listener.local_addr().map_err(unavailable)?, signer.verifier.to_string());
    print(serde_json::json!({ "listen": address, "key": key, "metrics": metrics }))?;

    let witness = Arc::new(Mutex::new(Witness { signer, publishers, state_file, heads }));
    let handler = async move |request: Bytes| {
        let mut witness = witness.lock_owned().await;
        // The task keeps the lock until the file is written, even if the client disconnects.
        let handled = tokio::task::spawn_blocking(move || witness.respond(&request)).await;
        let response =
            handled.unwrap_or_else(|_| StatusCode::INTERNAL_SERVER_ERROR.into_response());
        requests.get_or_create(&[("status", response.status().as_u16())]).inc();
        response
    };
    let router = Router::new()
        .route("/add-checkpoint", post(handler))
        .layer(DefaultBodyLimit::max(NOTE_BYTES_MAX));
    until_stopped(async { axum::serve(listener, router).await.map_err(unavailable) }).await
}

impl Witness {
    fn respond(&mut self, request: &[u8]) -> Response {
        let note = match check_request(request, &self.publishers, &self.heads) {
            Ok(note) => note,
            Err(rejection) => return reject(rejection),
        };
        if self.heads.get(note.origin) != Some(&note.head) {
            let mut heads = self.heads.clone();
            heads.insert(note.origin.to_owned(), note.head);
            let state = serde_json::to_vec(&heads).expect("the keys are strings");
            if let Err(failure) = files::replace(&self.state_file, &state) {
                tracing::error!("{}", failure.message());
                return (StatusCode::INTERNAL_SERVER_ERROR, "cannot store the checkpoint\n")
                    .into_response();
            }
            self.heads = heads;
        }
        self.signer.sign(note.text, crate::now_s()).into_response()
    }
}

fn reject(rejection: Rejection) -> Response {
    let (status, text) = match rejection {
        Rejection::Malformed => (StatusCode::BAD_REQUEST, "malformed request\n"),
        Rejection::UnknownOrigin => (StatusCode::NOT_FOUND, "unknown origin\n"),
        Rejection::InvalidSignature => {
            (StatusCode::FORBIDDEN, "no valid signature by the publisher\n")
        }
        Rejection::Conflict(size) => {
            let headers = [(CONTENT_TYPE, "text/x.tlog.size")];
            return (StatusCode::CONFLICT, headers, format!("{size}\n")).into_response();
        }
        Rejection::Inconsistent => {
            tracing::warn!("rejected a signed tree without a valid consistency proof");
            (StatusCode::UNPROCESSABLE_ENTITY, "the tree does not extend the cosigned tree\n")
        }
    };
    (status, text).into_response()
}
