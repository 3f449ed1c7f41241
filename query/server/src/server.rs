//! Queries over HTTP, and the console that asks them from a browser.
//!
//! | request | answer |
//! |---|---|
//! | `POST /sql` | the answer to a query, see [`ask`] |
//! | `GET /rpc` | a WebSocket for the same queries, and for records, see [`rpc`] |
//! | `GET /logs`, `GET /logs/{log}` | what logs hold and how fast they grow, see [`overview`] |
//! | `GET /groups` | what consumer groups have read |
//! | `GET /status`, `DELETE /queries/{id}` | what the servers are busy with, and an end to it |
//! | `GET /whoami` | the account of the caller, and its grants |
//! | `GET /` and what lies beside it | the console, see [`page`] |
//!
//! The same queries can be sent in the [`PostgreSQL` protocol](postgres). Each request runs as its [`user`].
//!
//! Each query has a thread, so that planning and formatting never hold up other requests. Its answer goes through a channel with room
//! for one part: a slow reader slows the query down, and one that has gone ends it.

mod ask;
pub(crate) mod logins;
mod overview;
mod page;
mod postgres;
mod queue;
mod rpc;
mod system;
mod user;

use std::future::pending;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::http::StatusCode;
use axum::middleware::map_response;
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use pyralog_auth::tls::Certificates;
use pyralog_client::{ErrorCode, Permission, Scope, Security, VIEWS_LOG};
use pyralog_http::{ApiError, HttpConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::sleep;

use crate::limits::{
    ACCEPT_PAUSE, CONNECTIONS_MAX, REFRESH_PAUSE, REQUEST_HEAD_BYTES_MAX, SILENCE_MAX,
};
use crate::server::logins::Logins;
use pyralog_engine::bridge;
use pyralog_engine::cache::QueryCache;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::session::Session;
use pyralog_engine::settings::Settings;
use queue::Queue;
pub(crate) use system::Catalog;

/// Where the server listens unless it is told or the port is taken.
const LISTEN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7490);

/// What the server is told, beside the [`Settings`] of each query.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// Address to listen on; port 0 takes any free one. `None` for the usual one, or any port if that is taken.
    pub listen: Option<SocketAddr>,
    /// Address for the `PostgreSQL` protocol, if it is wanted.
    pub postgres: Option<SocketAddr>,
    /// Whether other machines get in without TLS, and without accounts while there are none.
    pub insecure: bool,
    /// The certificate of both listeners, if there is one.
    pub certificates: Certificates,
    /// How to trust the log server when a user logs in there. It must have no password and no client certificate.
    pub trust: Security,
    /// Names that browsers know this machine by, beside `localhost`.
    pub names: Vec<String>,
    /// Queries at a time.
    pub queries: usize,
    /// Most bytes of an answer; `None` for no limit.
    pub bytes: Option<u64>,
}

impl ServerSettings {
    /// Whether other machines can reach an address, and none of them could be answered.
    fn is_too_open(&self, address: SocketAddr) -> bool {
        !self.insecure && !address.ip().is_loopback() && self.certificates.current().is_none()
    }

    /// Listens on an address.
    ///
    /// # Errors
    /// If it is taken, or open to other machines without permission.
    async fn bind(&self, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
        if self.is_too_open(address) {
            let text = format!("other machines can reach {address}, and there is no certificate");
            let hint = "`pyralog tls init` makes one, or name yours with --tls-certificate and --tls-key; --insecure goes without";
            return Err(Failure::usage(text).hint(hint));
        }
        let bound = async {
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            Ok::<_, io::Error>((listener, address))
        };
        bound.await.map_err(|error| {
            let text = format!("cannot listen on {address}: {error}");
            Failure::new(Status::Failure, text).hint("127.0.0.1:0 takes any free port")
        })
    }
}

/// What requests share.
struct Shared {
    settings: Settings,
    access: HttpConfig,
    bytes: Option<u64>,
    certificates: Certificates,
    logins: Arc<Logins>,
    /// What queries have found out.
    cache: QueryCache,
    queue: Queue,
    /// Room for connections that [`rpc`] takes over.
    sockets: Arc<Semaphore>,
}

/// The error of an HTTP handler.
pub(crate) struct HttpError(ApiError);

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        self.0.into_response()
    }
}

impl From<ApiError> for HttpError {
    fn from(error: ApiError) -> Self {
        Self(error)
    }
}

impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        let refused = failure.code().map_or("", ErrorCode::name);
        let (status, code) = match failure.status() {
            _ if failure.needs_login() => (StatusCode::UNAUTHORIZED, refused),
            _ if failure.is_refusal() => (StatusCode::FORBIDDEN, refused),
            Status::Usage => (StatusCode::BAD_REQUEST, "InvalidQuery"),
            Status::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
            _ => (StatusCode::UNPROCESSABLE_ENTITY, "QueryFailed"),
        };
        let mut refusal = ApiError::new(status, code, failure.message());
        if let Some(hint) = failure.advice() {
            refusal = refusal.with("hint", hint);
        }
        Self(match failure.place() {
            Some(place) => refusal.with("place", place.json()),
            None => refusal,
        })
    }
}

/// Where the server listens.
#[derive(Clone, Copy, Debug)]
pub struct Listening {
    /// HTTP, and the console.
    pub console: SocketAddr,
    /// The `PostgreSQL` protocol.
    pub postgres: Option<SocketAddr>,
}

/// Listens, says where, and answers until it is dropped.
///
/// # Errors
/// If the address cannot be listened on, or is open to other machines without permission.
pub async fn serve(
    settings: Settings,
    server: ServerSettings,
    listening: impl FnOnce(Listening),
) -> Result<(), Failure> {
    let (listener, console) = match server.listen {
        Some(address) => server.bind(address).await?,
        None => match server.bind(LISTEN).await {
            Ok(bound) => bound,
            Err(_) => server.bind((Ipv4Addr::LOCALHOST, 0).into()).await?,
        },
    };
    let postgres = match server.postgres {
        Some(address) => Some(server.bind(address).await?),
        None => None,
    };
    listening(Listening { console, postgres: postgres.as_ref().map(|(_, address)| *address) });
    let settings = Settings { files: false, ..settings };
    let shared = Arc::new(Shared {
        cache: QueryCache::default(),
        logins: Logins::new(settings.clone(), server.trust)?,
        settings,
        access: HttpConfig { address: console, names: server.names, insecure: server.insecure },
        bytes: server.bytes,
        certificates: server.certificates.clone(),
        queue: Queue::new(server.queries),
        sockets: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
    });
    let (refreshed, runtime) = (Arc::clone(&shared), Handle::current());
    tokio::task::spawn_blocking(move || runtime.block_on(refresh(&refreshed)));
    if let Some((listener, _)) = postgres {
        let shared = Arc::clone(&shared);
        tokio::spawn(accept(listener, move |stream| postgres::serve(stream, Arc::clone(&shared))));
    }
    let routes = routes(shared);
    accept(listener, move |stream| answer(stream, server.certificates.clone(), routes.clone()))
        .await;
    Ok(())
}

/// Answers the HTTP requests of a connection.
async fn answer(stream: TcpStream, certificates: Certificates, routes: Router) {
    let Ok((stream, peer)) = pyralog_http::tls::accept(&certificates, stream).await else { return };
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        routes.call(request)
    });
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
    connection.max_buf_size(REQUEST_HEAD_BYTES_MAX);
    // A client that breaks off is its own affair.
    connection.serve_connection(TokioIo::new(stream), service).with_upgrades().await.ok();
}

/// Keeps materialized views up to date, so that a query finds their states, and removes copies of what logs have lost.
async fn refresh(shared: &Shared) {
    let mut has_warned = false;
    loop {
        shared.logins.close_idle();
        let own = shared.logins.own().await.and_then(|(own, rights)| {
            rights.require(Permission::Read, Scope::Log, VIEWS_LOG)?;
            Ok(own.client.clone())
        });
        match own {
            Ok(client) => {
                let refreshed = async {
                    let mut session =
                        Session::with_client(client, shared.settings.clone(), &shared.cache)?;
                    session.clean_copies().await?;
                    session.refresh_all().await
                };
                // A query of the log or view says what is wrong with it.
                bridge::bounded(None, pending(), refreshed).await.ok();
                has_warned = false;
            }
            Err(failure) if failure.is_refusal() && !has_warned => {
                let text = failure.message();
                eprintln!("warning: this program's own account cannot look up views: {text}");
                has_warned = true;
            }
            Err(_) => {} // Without a server there is nothing to do; queries say so.
        }
        sleep(REFRESH_PAUSE).await;
    }
}

fn routes(shared: Arc<Shared>) -> Router {
    Router::new()
        .route("/sql", post(ask::ask))
        .route("/rpc", get(rpc::connect))
        .route("/logs", get(overview::logs))
        .route("/logs/{log}", get(overview::log))
        .route("/logs/{log}/replicas", get(overview::replicas))
        .route("/accounts", get(overview::accounts))
        .route("/cluster", get(overview::cluster))
        .route("/groups", get(overview::groups))
        .route("/status", get(overview::status))
        .route("/queries/{id}", delete(overview::stop))
        .route("/whoami", get(overview::whoami))
        .route("/", get(page::index))
        .route("/console/{file}", get(page::file))
        .fallback(page::unknown)
        .layer(map_response(user::challenge))
        .with_state(shared)
}

/// Serves so many connections at once; later ones wait in the backlog of the kernel.
async fn accept<F>(listener: TcpListener, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await; // Out of descriptors, for example.
            continue;
        };
        let done = serve(stream);
        tokio::spawn(async move {
            done.await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_get_in_only_where_that_is_wanted() {
        let mut server = ServerSettings {
            listen: None,
            postgres: None,
            insecure: false,
            certificates: Certificates::default(),
            trust: Security::default(),
            names: Vec::new(),
            queries: 1,
            bytes: None,
        };
        for (address, is_open) in
            [("0.0.0.0:0", true), ("10.0.0.7:7490", true), ("[::]:7490", true), ("[::1]:0", false)]
        {
            server.insecure = false;
            assert_eq!(server.is_too_open(address.parse().unwrap()), is_open, "{address}");
            server.insecure = true;
            assert!(!server.is_too_open(address.parse().unwrap()), "{address}");
        }
    }
}
