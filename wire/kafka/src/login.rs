//! Logging in with SASL. The core checks the password; this keeps the steps in order.

use pyralog_wire::message::{Login, Mechanism};

use crate::broker::{Broker, ask};
use crate::error;
use crate::messages::access::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};

/// How far a connection is with a login.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    /// None is under way.
    #[default]
    Idle,
    /// The client has chosen this mechanism.
    Begun(Mechanism),
    /// It has failed. The next request ends the connection.
    Failed,
}

/// Takes the choice of a mechanism. A server without accounts takes it too: only the next answer has a field to say what is wrong.
pub(crate) fn handshake(
    broker: &Broker,
    request: &SaslHandshakeRequest,
    version: i16,
) -> SaslHandshakeResponse {
    let chosen = Mechanism::ALL.into_iter().find(|it| it.name() == request.mechanism);
    let (stage, error_code) = match (broker.login.get(), chosen) {
        // After version 0 the messages come without a header. It is offered only because librdkafka looks for it.
        _ if version == 0 => (Stage::Failed, error::UNSUPPORTED_VERSION),
        (Stage::Idle, Some(mechanism)) => (Stage::Begun(mechanism), error::NONE),
        (Stage::Idle, None) => (Stage::Idle, error::UNSUPPORTED_SASL_MECHANISM),
        _ => (Stage::Failed, error::ILLEGAL_SASL_STATE),
    };
    broker.login.set(stage);
    let mechanisms = Mechanism::ALL.map(|it| it.name().to_owned()).into();
    SaslHandshakeResponse { error_code, mechanisms }
}

/// Takes a step of the chosen mechanism. After the last one the connection has the rights of the account.
pub(crate) async fn authenticate(
    broker: &Broker,
    request: SaslAuthenticateRequest,
) -> SaslAuthenticateResponse {
    let failed = |error_code, text| SaslAuthenticateResponse {
        error_code,
        error_message: Some(text),
        ..Default::default()
    };
    let Stage::Begun(mechanism) = broker.login.replace(Stage::Failed) else {
        return failed(error::ILLEGAL_SASL_STATE, "send SaslHandshake first".to_owned());
    };
    match ask!(broker, Login, Login { mechanism, message: request.auth_bytes.into() }) {
        Ok((step, _)) => {
            broker.login.set(if step.is_done { Stage::Idle } else { Stage::Begun(mechanism) });
            SaslAuthenticateResponse { auth_bytes: step.message.into(), ..Default::default() }
        }
        Err(refused) => match error::of(&refused) {
            error::UNKNOWN => failed(error::SASL_AUTHENTICATION_FAILED, refused.message),
            // The server is busy, or the user has too many connections. With the code above, Java's client would not try again.
            code => failed(code, refused.message),
        },
    }
}
