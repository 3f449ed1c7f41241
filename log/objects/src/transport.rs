//! Sends the HTTP requests of all clients, with a timeout for each kind, and removes secrets from error responses.

use async_trait::async_trait;
use http::Method;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::time::timeout;

use crate::limits::{REQUEST_WAIT, UPLOAD_WAIT};
use crate::redaction::error_text;

/// Marks a request whose response is streamed. Its sender must limit the time for each chunk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Download;

/// Creates the HTTP clients for a store and for the services that issue its credentials.
#[derive(Debug)]
pub(crate) struct Connector;

#[derive(Debug)]
struct Transport(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport(ReqwestConnector::default().connect(options)?)))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let method = request.method();
        let is_multipart = request.uri().query().is_some_and(|it| it.contains("uploadId="));
        let is_upload = method == Method::PUT || method == Method::POST && is_multipart;
        let wait = if is_upload { UPLOAD_WAIT } else { REQUEST_WAIT };
        for _ in 0..=usize::from(method.is_safe()) {
            if let Ok(response) = timeout(wait, self.exchange(&request)).await {
                return response;
            }
        }
        // The clients do not retry this kind. All retries of a timeout would outlast the patience of their callers.
        let error = std::io::Error::other(format!("timed out after {} s", wait.as_secs()));
        Err(HttpError::new(HttpErrorKind::Unknown, error))
    }
}

impl Transport {
    async fn exchange(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.0.execute(request.clone()).await?;
        let is_success = response.status().is_success();
        if is_success && request.extensions().get::<Download>().is_some() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let mut body = body.bytes().await?;
        if !is_success {
            body = error_text(request, &String::from_utf8_lossy(&body)).into();
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}
