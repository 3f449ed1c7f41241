//! The HTTP thread and its Tokio runtime. The socket is bound before the thread starts, so that an address in use
//! causes a startup error.

use std::future::IntoFuture;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use pyralog_auth::tls::Certificates;
use pyralog_wire::Service;
use tokio::sync::oneshot;

use crate::access::HttpConfig;
use crate::admission::{Admission, RequestConnection, track_request};
use crate::guard::guard;
use crate::limits::STOP_GRACE;
use crate::records::{self, RecordsContext};
use crate::routes::{AdminSource, router};
use crate::tls;

/// The HTTP listener could not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpError {
    /// The address could not be bound.
    #[error("cannot listen for HTTP on {address}: {source}")]
    Bind {
        /// The requested address.
        address: SocketAddr,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The thread or its runtime could not be created.
    #[error("cannot start the HTTP thread: {0}")]
    Start(#[source] io::Error),
}

/// A running HTTP listener. Dropping it has the same effect as [`HttpServer::stop`].
#[derive(Debug)]
pub struct HttpServer {
    address: SocketAddr,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl HttpServer {
    /// Starts a listener that serves node information from `source` and records from `service` until it is stopped.
    /// Call this from an ordinary thread.
    ///
    /// # Errors
    /// Returns [`HttpError`] if the address is in use or the thread cannot be spawned. Nothing is left running.
    pub fn start(
        config: HttpConfig,
        source: impl AdminSource,
        service: Arc<dyn Service>,
        certificates: Certificates,
    ) -> Result<Self, HttpError> {
        Self::start_with(config, router(Arc::new(source)), service, certificates)
    }

    /// Starts the listener. This function is not generic, so that the server does not compile the HTTP stack again.
    fn start_with(
        config: HttpConfig,
        admin: Router,
        service: Arc<dyn Service>,
        certificates: Certificates,
    ) -> Result<Self, HttpError> {
        let address = config.address;
        let bind = |source| HttpError::Bind { address, source };
        let listener = TcpListener::bind(address).map_err(bind)?;
        listener.set_nonblocking(true).map_err(bind)?;
        let bound = listener.local_addr().map_err(bind)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(HttpError::Start)?;
        let (stop, stopped) = oneshot::channel();
        let required = if config.insecure { Certificates::default() } else { certificates.clone() };
        let own = Arc::new(RecordsContext::new(service));
        let routes = admin.merge(records::router(Arc::clone(&own)));
        let mut key = [0; 32];
        getrandom::fill(&mut key)
            .map_err(|it| HttpError::Start(io::Error::other(it.to_string())))?;
        let public = records::public::router(Arc::clone(&own), key);
        let routes = routes.layer(from_fn_with_state((own, Arc::new(config)), guard)).merge(public);
        let routes = routes.layer(from_fn_with_state(required, tls::refuse_plain));
        let routes = routes.layer(from_fn(track_request));
        let thread = std::thread::Builder::new()
            .name("pyralog-http".into())
            .spawn(move || {
                if let Err(error) = runtime.block_on(serve(listener, certificates, routes, stopped))
                {
                    tracing::error!(%error, "the HTTP listener failed");
                }
                // Close the connections that outlive the grace period, and do not wait for their tasks.
                runtime.shutdown_background();
            })
            .map_err(HttpError::Start)?;
        Ok(Self { address: bound, stop: Some(stop), thread: Some(thread) })
    }

    /// Returns the bound address, with the actual port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Stops listening, waits up to [`STOP_GRACE`] for in-flight responses, and joins the thread.
    pub fn stop(mut self) {
        self.finish();
    }

    fn finish(&mut self) {
        if let Some(stop) = self.stop.take() {
            // The send fails only if the thread has already exited, and then there is nothing to stop.
            stop.send(()).ok();
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the HTTP thread panicked");
        }
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.finish();
    }
}

async fn serve(
    listener: TcpListener,
    certificates: Certificates,
    routes: Router,
    stopped: oneshot::Receiver<()>,
) -> io::Result<()> {
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let listener = Admission::new(tls::Listener::new(listener, certificates));
    let routes = routes.into_make_service_with_connect_info::<RequestConnection>();
    let (drain, draining) = oneshot::channel::<()>();
    let serving = axum::serve(listener, routes).with_graceful_shutdown(async {
        // Both results can be ignored. If the sender of `stopped` was dropped, that is also a request to stop. If
        // `drain` has no receiver, the enclosing function has already returned.
        stopped.await.ok();
        drain.send(()).ok();
    });
    let serving = tokio::spawn(serving.into_future());
    // An error here means that the server task exited by itself, so its result is available immediately.
    draining.await.ok();
    match tokio::time::timeout(STOP_GRACE, serving).await {
        Ok(Ok(ended)) => ended,
        Ok(Err(panic)) => Err(io::Error::other(panic)),
        Err(_elapsed) => Ok(()),
    }
}
