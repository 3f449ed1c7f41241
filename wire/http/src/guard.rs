//! The middleware that authenticates every request and decides whether this listener serves the client.
//!
//! A handler gets a [`Service`] that acts on behalf of the client, so the server authorizes each call against the
//! client's account. Once accounts exist, every path requires a login unless this module lists it as open.

use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pyralog_wire::message::{Login, WhoAmI};
use pyralog_wire::rights::{Permission, Rights, Scope};
use pyralog_wire::service::Guest;
use pyralog_wire::{ErrorCode, ErrorReply, Service, name};

use crate::access::{HttpConfig, check_origin};
use crate::api_error::ApiError;
use crate::limits::ANSWER_MAX;
use crate::records::{RecordsContext, ask};
use crate::tls::Peer;

/// Checks access to the requested path, then runs its handler. `records` is the context with the server's own rights.
pub(crate) async fn guard(
    State((records, config)): State<(Arc<RecordsContext>, Arc<HttpConfig>)>,
    ConnectInfo(peer): ConnectInfo<Peer>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let login = credentials(request.headers()).map(|(name, secret)| Login::plain(&name, &secret));
    let (certified, address) = (peer.name.clone(), Some(peer.address));
    let guest = Guest { protocol: "http", peer: address, certified, login };
    let service = records.service.for_guest(guest);
    let may_watch =
        async || fetch_rights(&*service).await?.require(Permission::Read, Scope::Server, "");
    match request.uri().path() {
        "/" | "/healthz" => {}
        "/readyz" => {
            let answer = next.run(request).await;
            // The reasons why the node is not ready contain log names, so only authorized clients see them.
            let is_told = answer.status().is_success() || may_watch().await.is_ok();
            return Ok(if is_told {
                answer
            } else {
                (answer.status(), "not ready\n").into_response()
            });
        }
        "/metrics" | "/status" => {
            let rights = fetch_rights(&*service).await?;
            // No password protects against DNS rebinding. Browsers always send `Host`. An insecure server is open to
            // other hosts anyway, whose scrapers may know it under any name.
            let has_host = request.headers().contains_key(header::HOST);
            if rights.account.is_empty() && !config.insecure && has_host {
                config.check_host(request.headers())?;
            }
            records.for_guest(service, rights).require(Permission::Read, Scope::Server, "").await?;
        }
        _ => {
            check_origin(request.headers())?;
            let rights = fetch_rights(&*service).await?;
            let has_accounts = !rights.account.is_empty();
            let is_private = peer.is_encrypted || peer.address.ip().to_canonical().is_loopback();
            if !(config.serves_records() || has_accounts && is_private) {
                let text = "this address is reachable from other hosts, so access to records and schemas \
                     requires accounts and TLS: run `pyralog user add` and `pyralog tls init`, or \
                     start the server with --insecure";
                return Err(ApiError::new(StatusCode::FORBIDDEN, "NeedsInsecure", text));
            }
            if !has_accounts {
                config.check(request.headers())?; // No password protects against DNS rebinding.
            }
            request.extensions_mut().insert(Arc::new(records.for_guest(service, rights)));
        }
    }
    Ok(next.run(request).await)
}

/// Returns the user name and password from the `Authorization` header, which may use `Basic` credentials or a `Bearer`
/// token. Any other header value yields empty credentials, which match no account.
#[must_use]
pub fn credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().unwrap_or_default();
    let read = || {
        let (scheme, text) = value.split_once(' ')?;
        let owned = |(name, password): (&str, &str)| (name.to_owned(), password.to_owned());
        if scheme.eq_ignore_ascii_case("bearer") {
            return name::split_token(text).map(owned);
        }
        let text =
            STANDARD.decode(text.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        str::from_utf8(&text).ok()?.split_once(':').map(owned)
    };
    Some(read().unwrap_or_default())
}

async fn fetch_rights(service: &dyn Service) -> Result<Rights, ErrorReply> {
    let asked = tokio::time::timeout(ANSWER_MAX, async { ask!(service, WhoAmI, WhoAmI {}) }).await;
    let late =
        |_elapsed| ErrorReply::new(ErrorCode::Busy, "timed out waiting for the server's cores");
    Ok(asked.map_err(late)??.0)
}
