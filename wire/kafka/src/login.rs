//! SASL authentication. The core verifies the password, and this module enforces the order of the steps.

use bytes::Bytes;
use pyralog_wire::message::{Login, Mechanism};

use crate::broker::{Broker, ask};
use crate::error;
use crate::messages::access::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

/// The authentication state of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SaslState {
    /// No authentication is in progress.
    #[default]
    Idle,
    /// The client has chosen this mechanism.
    InProgress(Mechanism),
    /// The client has chosen this mechanism with version 0 of the handshake. Its SASL messages have a length prefix, but
    /// no Kafka header.
    Unframed(Mechanism),
    /// Authentication has failed. The next request closes the connection.
    Failed,
}

/// Handles `SaslHandshake`, which selects the mechanism. Even a server without accounts accepts the handshake. That
/// server reports the lack of accounts in the `SaslAuthenticate` response instead, because only that response has a
/// field for an error message.
pub(crate) fn handshake(
    broker: &Broker,
    request: &SaslHandshakeRequest,
    version: i16,
) -> SaslHandshakeResponse {
    let chosen = Mechanism::ALL.into_iter().find(|it| it.name() == request.mechanism);
    let (stage, error_code) = match (broker.login.get(), chosen) {
        (SaslState::Idle, Some(mechanism)) if version == 0 => {
            (SaslState::Unframed(mechanism), error::NONE)
        }
        (SaslState::Idle, Some(mechanism)) => (SaslState::InProgress(mechanism), error::NONE),
        (SaslState::Idle, None) => (SaslState::Idle, error::UNSUPPORTED_SASL_MECHANISM),
        _ => (SaslState::Failed, error::ILLEGAL_SASL_STATE),
    };
    broker.login.set(stage);
    let mechanisms = Mechanism::ALL.map(|it| it.name().to_owned()).into();
    SaslHandshakeResponse { error_code, mechanisms }
}

/// Handles a SASL message without a Kafka header, and returns the response with its length prefix. Returns `None` if
/// the authentication has failed, which this protocol can only report by closing the connection.
pub(crate) async fn authenticate_unframed(broker: &Broker, auth_bytes: Bytes) -> Option<Vec<u8>> {
    let SaslState::Unframed(mechanism) = broker.login.get() else { return None };
    broker.login.set(SaslState::InProgress(mechanism));
    let response = authenticate(broker, SaslAuthenticateRequest { auth_bytes }).await;
    match broker.login.get() {
        SaslState::Failed => {
            broker.log_client_error(&response.error_message.unwrap_or_default());
            return None;
        }
        SaslState::InProgress(_) => broker.login.set(SaslState::Unframed(mechanism)),
        SaslState::Idle | SaslState::Unframed(_) => {}
    }
    let len = u32::try_from(response.auth_bytes.len()).ok()?;
    Some([&len.to_be_bytes()[..], &response.auth_bytes].concat())
}

/// Handles `SaslAuthenticate`, which is one step of the selected mechanism. After the last step, the connection has the
/// account's rights.
pub(crate) async fn authenticate(
    broker: &Broker,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let failed = |error_code, text| SaslAuthenticateResponse {
        error_code,
        error_message: Some(text),
        ..Default::default()
    };
    let SaslState::InProgress(mechanism) = broker.login.replace(SaslState::Failed) else {
        return failed(error::ILLEGAL_SASL_STATE, "send SaslHandshake first".to_owned());
    };
    match ask!(broker, Login, Login { mechanism, message: request.auth_bytes.into() }) {
        Ok((step, _)) => {
            broker.login.set(if step.is_done {
                SaslState::Idle
            } else {
                SaslState::InProgress(mechanism)
            });
            SaslAuthenticateResponse { auth_bytes: step.message.into(), ..Default::default() }
        }
        Err(refused) => match error::of(&refused) {
            error::UNKNOWN => failed(error::SASL_AUTHENTICATION_FAILED, refused.message),
            // The server is busy, or the user has too many connections. Keep the specific error code, because the Java
            // client would not retry after `SASL_AUTHENTICATION_FAILED`.
            code => failed(code, refused.message),
        },
    }
}
