//! SASL authentication to a broker of the source cluster.

use std::io::{Read, Write};

use bytes::Bytes;
use pyralog_wire::message::{Login, Mechanism};
use pyralog_wire::scram::{ClientExchange, Hash, Random};

use super::{Source, SourceError};
use crate::messages::access::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use crate::{api, error};

impl<S: Read + Write> Source<S> {
    /// Authenticates the connection. This must be its first request. `nonce` must be unpredictable.
    ///
    /// # Errors
    /// Fails if the broker does not offer the mechanism, rejects the password, or cannot prove that it knows it.
    pub fn log_in(
        &mut self,
        mechanism: Mechanism,
        (user, password): (&str, &str),
        nonce: Random,
    ) -> Result<(), SourceError> {
        let request = SaslHandshakeRequest { mechanism: mechanism.name().to_owned() };
        let offer: SaslHandshakeResponse =
            self.send_request((&api::SASL_HANDSHAKE, 1), &request)?;
        if offer.error_code != error::NONE {
            return Err(SourceError::Login(match &*offer.mechanisms {
                [] => "this port does not use SASL".to_owned(),
                offered => format!("the broker offers only {}", offered.join(", ")),
            }));
        }
        let hash = match mechanism {
            Mechanism::Plain => {
                return self.sasl_step(Login::plain(user, password).message).map(drop);
            }
            Mechanism::ScramSha256 => Hash::Sha256,
            Mechanism::ScramSha512 => Hash::Sha512,
        };
        let invalid = || SourceError::Login("the broker's SCRAM message is invalid".to_owned());
        let (exchange, first) = ClientExchange::begin(user, nonce);
        let answer = exchange.with_hash(hash).answer(&self.sasl_step(first)?, password, &mut None);
        let (proof, expected) = answer.ok_or_else(invalid)?;
        if self.sasl_step(proof)? == expected { Ok(()) } else { Err(invalid()) }
    }

    fn sasl_step(&mut self, message: Vec<u8>) -> Result<Bytes, SourceError> {
        let request = SaslAuthenticateRequest { auth_bytes: message.into() };
        let answer: SaslAuthenticateResponse =
            self.send_request((&api::SASL_AUTHENTICATE, 0), &request)?;
        match answer.error_code {
            error::NONE => Ok(answer.auth_bytes),
            code => {
                Err(answer.error_message.map_or(SourceError::Refused(code), SourceError::Login))
            }
        }
    }
}
