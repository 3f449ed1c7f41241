//! SASL authentication. The core verifies the password, and this module enforces the order of the steps.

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
        // Version 0 is rejected, because after such a handshake the SASL messages come without a Kafka header. That
        // version is advertised only because librdkafka checks for it.
        _ if version == 0 => (SaslState::Failed, error::UNSUPPORTED_VERSION),
        (SaslState::Idle, Some(mechanism)) => (SaslState::InProgress(mechanism), error::NONE),
        (SaslState::Idle, None) => (SaslState::Idle, error::UNSUPPORTED_SASL_MECHANISM),
        _ => (SaslState::Failed, error::ILLEGAL_SASL_STATE),
    };
    broker.login.set(stage);
    let mechanisms = Mechanism::ALL.map(|it| it.name().to_owned()).into();
    SaslHandshakeResponse { error_code, mechanisms }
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
