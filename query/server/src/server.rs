//! The query server: its listeners, its HTTP routes, and the state that requests share.
//!
//! | request | response |
//! |---|---|
//! | `POST /sql` | the result of a query, see [`http`] |
//! | `GET /rpc` | a WebSocket for queries and records, see [`rpc`] |
//! | `/graphql`, `/graphql/{database}` | GraphQL over HTTP or a WebSocket, see [`graphql`] |
//! | `GET /logs`, `GET /logs/{log}` | the size and growth rate of logs, see [`overview`] |
//! | `GET /groups` | the committed offsets of consumer groups |
//! | `GET /status`, `DELETE /queries/{id}` | the load of the servers, and query cancellation |
//! | `GET /metrics` | the [`metrics`] of this server |
//! | `GET /actors`, `DELETE /actors/{id}` | the supervision tree, see [`actors`] |
//! | `GET /whoami` | the account of the caller, and its grants |
//! | `GET /iceberg/v1/…` | the Iceberg REST catalog, see [`iceberg`] |
//! | `GET /flock` | a connection for distributed queries, see [`peers`] |
//! | `GET /`, `GET /console/{file}` | the console, see [`page`] |
//!
//! Clients can also send queries in the [`PostgreSQL` protocol](postgres). Each request runs as its [`user`].
//! Connections, queries and background work are actors in a supervision [`tree`].
//!
//! Each query has a thread, so that planning and formatting never delay other requests. Its result passes through a channel with a
//! capacity of one part. A slow client therefore slows its query down, and a client that disconnects cancels it.

mod actors;
mod ending;
mod flock;
mod graphql;
mod http;
mod iceberg;
pub(crate) mod logins;
mod metrics;
mod overview;
mod page;
mod parameters;
mod peers;
mod postgres;
mod query;
mod queue;
mod rpc;
mod session;
mod sparql;
mod system;
mod tree;
mod user;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use async_recursion::async_recursion as boxed;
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
use pyralog_actors::{ChildSpec, Flock, mailbox};
use pyralog_auth::tls::Certificates;
use pyralog_client::{ErrorCode, Security};
use pyralog_http::{ApiError, HttpConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use self::ending::Ending;
use crate::limits::{CONNECTIONS_MAX, REQUEST_HEAD_BYTES_MAX, SILENCE_MAX};
use crate::server::logins::Logins;
use flock::Membership;
pub use flock::{FlockSecret, FlockSettings};
use pyralog_engine::cache::QueryCache;
use pyralog_engine::failure::{Failure, Status};
use pyralog_engine::settings::Settings;
use pyralog_tables::Databases;
use queue::Queue;
pub(crate) use system::Catalog;

/// The default address of the HTTP listener.
const LISTEN: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7490);

/// The settings of the server, in addition to the [`Settings`] of each query.
#[derive(Clone, Debug)]
pub struct ServerSettings {
    /// The HTTP address; port 0 selects a free port. `None` selects the default address, or a free port if the default is in use.
    pub listen: Option<SocketAddr>,
    /// The address of the `PostgreSQL` listener, if it is enabled.
    pub postgres: Option<SocketAddr>,
    /// Whether `PostgreSQL` clients authenticate with SCRAM-SHA-256 instead of sending their password.
    pub postgres_scram: bool,
    /// Whether remote clients may connect without TLS, and anonymously while there are no accounts.
    pub insecure: bool,
    /// The certificate of both listeners, if there is one.
    pub certificates: Certificates,
    /// The TLS settings for user logins to the log server. It must have no password and no client certificate.
    pub trust: Security,
    /// The host names that browsers may use, in addition to `localhost`.
    pub names: Vec<String>,
    /// The maximum number of concurrent queries.
    pub queries: usize,
    /// The maximum size of a result in bytes; `None` for no limit.
    pub bytes: Option<u64>,
    /// The flock of query servers to join, if any.
    pub flock: Option<FlockSettings>,
    /// The logs that transforms and actors may use if the log server has accounts. A final `*` matches any rest.
    pub transform_logs: Vec<String>,
}

impl ServerSettings {
    /// Returns whether remote clients can reach an address but would all be rejected for lack of TLS.
    fn is_too_open(&self, address: SocketAddr) -> bool {
        !self.insecure && !address.ip().is_loopback() && self.certificates.current().is_none()
    }

    /// Listens on an address.
    ///
    /// # Errors
    /// Fails if the address is in use, or if it is reachable from other hosts without TLS.
    async fn bind(&self, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
        if self.is_too_open(address) {
            let text = format!("other machines can reach {address}, and there is no certificate");
            let hint = "create one with `pyralog tls init`, pass --tls-certificate and --tls-key, or allow plaintext with --insecure";
            return Err(Failure::usage(text).hint(hint));
        }
        let bound = async {
            let listener = TcpListener::bind(address).await?;
            let address = listener.local_addr()?;
            Ok::<_, io::Error>((listener, address))
        };
        bound.await.map_err(|error| {
            let text = format!("cannot listen on {address}: {error}");
            Failure::new(Status::Failure, text).hint("127.0.0.1:0 selects a free port")
        })
    }
}

/// The runtimes for statements that need a query plan. Their tasks can occupy a thread for long, so connections do not share them.
#[derive(Clone, Debug)]
pub struct Runtimes {
    /// Runs analytical queries and background work, at low priority.
    pub analytical: Handle,
    /// Runs short statements on tables, at normal priority.
    pub short: Handle,
}

/// The state that requests share.
struct Shared {
    settings: Settings,
    access: HttpConfig,
    bytes: Option<u64>,
    certificates: Certificates,
    postgres_scram: bool,
    transform_logs: Vec<String>,
    logins: Arc<Logins>,
    /// The inferred schemas and other cached metadata.
    cache: QueryCache,
    databases: Arc<Databases>,
    /// The inspectors of all query servers in the flock, or only that of this one.
    flock: Flock<actors::Inspector>,
    membership: Option<Arc<Membership>>,
    graphql: graphql::State,
    metrics: metrics::Metrics,
    queue: Queue,
    runtimes: Runtimes,
    /// Limits the number of WebSocket connections.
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
        if let Some(sqlstate) = failure.sqlstate() {
            refusal = refusal.with("sqlstate", sqlstate);
        }
        Self(match failure.place() {
            Some(place) => refusal.with("place", place.json()),
            None => refusal,
        })
    }
}

/// The addresses on which the server listens.
#[derive(Clone, Copy, Debug)]
pub struct Listening {
    /// HTTP, and the console.
    pub console: SocketAddr,
    /// The `PostgreSQL` protocol.
    pub postgres: Option<SocketAddr>,
}

/// Opens the listeners, reports their addresses to `listening`, and serves requests until the runtime shuts down.
/// Connections, point statements and commits run on the current runtime.
///
/// # Errors
/// Fails if an address cannot be bound, if it is reachable from other hosts without TLS, or if the root supervisor escalates.
#[boxed]
pub async fn serve(
    settings: Settings,
    server: ServerSettings,
    runtimes: Runtimes,
    listening: Box<dyn FnOnce(Listening) + Send>,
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
    let logins = Logins::new(settings.clone(), server.trust)?;
    let databases = Databases::new(settings.clone(), Arc::clone(&logins) as _, Handle::current());
    databases.set_language(&pyralog_routines::Batuta);
    let (inspector, inspections) = mailbox(CONNECTIONS_MAX);
    let shared = Arc::new(Shared {
        flock: Flock::new(flock::member_name(console.port())?, inspector),
        membership: server.flock.map(|it| Membership::new(it, server.queries)),
        databases,
        cache: QueryCache::with_columns(settings.memory),
        logins,
        settings,
        access: HttpConfig { address: console, names: server.names, insecure: server.insecure },
        bytes: server.bytes,
        certificates: server.certificates.clone(),
        postgres_scram: server.postgres_scram,
        transform_logs: server.transform_logs,
        runtimes,
        graphql: graphql::State::default(),
        metrics: metrics::Metrics::new(),
        queue: Queue::new(server.queries),
        sockets: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
    });
    let mut children = vec![
        tree::maintenance(&shared),
        tree::routines(&shared),
        ChildSpec::task("inspector", move || actors::inspector(inspections.clone())),
    ];
    children.extend(shared.membership.clone().map(|it| flock::member(&shared, it)));
    if let Some((socket, _)) = postgres {
        let (shared, capacity) = (Arc::clone(&shared), postgres::Capacity::new());
        let serve =
            move |stream| postgres::serve(stream, Arc::clone(&shared), Arc::clone(&capacity));
        // A driver expects an error instead of a wait, so the connections apply the limit themselves.
        children.push(tree::listener("postgres", socket, Semaphore::MAX_PERMITS, serve));
    }
    let routes = routes(shared);
    let serve = move |stream| serve_http(stream, server.certificates.clone(), routes.clone());
    children.push(tree::listener("http", listener, CONNECTIONS_MAX, serve));
    let exit = tree::start(children).monitor().await;
    Err(Failure::new(Status::Failure, format!("the query server has ended: {exit}")))
}

/// Serves the HTTP requests of a connection.
async fn serve_http(stream: TcpStream, certificates: Certificates, routes: Router) {
    let ending = Ending::new(&stream);
    let Ok((stream, peer)) = pyralog_http::tls::accept(&certificates, stream).await else { return };
    let routes = TowerToHyperService::new(routes);
    let service = service_fn(|mut request: Request<Incoming>| {
        ending.begin(request.version());
        request.extensions_mut().insert(peer.clone());
        routes.call(request)
    });
    let mut connection = http1::Builder::new();
    connection.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
    connection.max_buf_size(REQUEST_HEAD_BYTES_MAX);
    // An error affects only this connection.
    if connection.serve_connection(TokioIo::new(stream), service).with_upgrades().await.is_ok() {
        ending.complete();
    }
}

fn routes(shared: Arc<Shared>) -> Router {
    let (sparql, graphs) = (get(sparql::sparql).post(sparql::sparql), sparql::graph_store);
    let graphs = get(graphs).post(graphs).put(graphs).delete(graphs);
    Router::new()
        .route("/sql", post(http::run_query))
        .route("/sparql/{store}", sparql.clone())
        .route("/sparql/{database}/{store}", sparql)
        .route("/rdf/{store}", graphs.clone())
        .route("/rdf/{database}/{store}", graphs)
        .route("/graphql", get(graphql::serve).post(graphql::serve))
        .route("/graphql/{database}", get(graphql::serve).post(graphql::serve))
        .route("/rpc", get(rpc::connect))
        .route("/logs", get(overview::logs))
        .route("/logs/{log}", get(overview::log))
        .route("/logs/{log}/replicas", get(overview::replicas))
        .route("/accounts", get(overview::accounts))
        .route("/cluster", get(overview::cluster))
        .route("/groups", get(overview::groups))
        .route("/status", get(overview::status))
        .route("/metrics", get(metrics::serve))
        .route("/queries/{id}", delete(overview::stop))
        .route("/actors", get(actors::list))
        .route("/actors/{id}", delete(actors::kill))
        .route("/flock", get(peers::accept))
        .route("/whoami", get(overview::whoami))
        .route("/", get(page::index))
        .route("/console/{file}", get(page::file))
        .nest("/iceberg/v1", iceberg::routes())
        .fallback(page::unknown)
        .layer(map_response(user::challenge))
        .with_state(shared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_addresses_require_tls_or_the_insecure_flag() {
        let mut server = ServerSettings {
            listen: None,
            postgres: None,
            postgres_scram: false,
            insecure: false,
            certificates: Certificates::default(),
            trust: Security::default(),
            names: Vec::new(),
            queries: 1,
            bytes: None,
            flock: None,
            transform_logs: Vec::new(),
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
