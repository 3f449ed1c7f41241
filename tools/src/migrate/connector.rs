//! Opens connections to the source of a migration, with optional TLS.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use pyralog_client::Tls;
use pyralog_text::exit::Failure;

use crate::args::SourceArgs;

/// The environment variable with the password for the source. A flag would show the password in the process list.
pub(super) const PASSWORD_VARIABLE: &str = "PYRALOG_FROM_PASSWORD";

/// A TLS or plaintext connection.
pub(super) trait Stream: Read + Write + Send {}

impl<S: Read + Write + Send> Stream for S {}

/// The settings for connections to the source.
pub(super) struct Connector {
    tls: Option<Tls>,
    timeout: Duration,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

impl Connector {
    /// Reads the certificate files and the password.
    ///
    /// # Errors
    /// Fails if a file is invalid, or if there is a user without a password.
    pub(super) fn new(args: &SourceArgs, timeout: Duration) -> Result<Self, Failure> {
        let tls = (args.tls || args.ca.is_some() || args.certificate.is_some()).then(|| {
            let tls = args.ca.as_ref().map_or_else(Tls::trusting_system, Tls::trusting)?;
            match (&args.certificate, &args.key) {
                (Some(certificate), Some(key)) => tls.with_certificate(certificate, key),
                _ => Ok(tls),
            }
        });
        // The errors name the client's settings, which correspond to these flags.
        let tls = tls
            .transpose()
            .map_err(|error| Failure::usage(error.to_string().replacen("client.", "--from-", 1)))?;
        let password = std::env::var(PASSWORD_VARIABLE).ok().filter(|it| !it.is_empty());
        if args.user.is_some() && password.is_none() {
            return Err(Failure::usage(format!(
                "--from-user requires a password in {PASSWORD_VARIABLE}"
            )));
        }
        Ok(Self { tls, timeout, user: args.user.clone(), password })
    }

    /// Connects to `address`. Reads time out after the request timeout plus `wait`.
    pub(super) fn open(&self, address: &str, wait: Duration) -> io::Result<Box<dyn Stream>> {
        let mut connected = Err(io::ErrorKind::NotFound.into());
        for address in address.to_socket_addrs()? {
            connected = connected.or_else(|_| TcpStream::connect_timeout(&address, self.timeout));
        }
        let stream = connected?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(self.timeout + wait))?;
        stream.set_write_timeout(Some(self.timeout))?;
        let Some(tls) = &self.tls else { return Ok(Box::new(stream)) };
        let secured = tls.secure_blocking(address, stream).map_err(|error| {
            io::Error::other(format!(
                "the TLS handshake failed ({error}): check that the port uses TLS, and that \
                 --from-ca names the server's certificate authority"
            ))
        })?;
        Ok(Box::new(secured))
    }
}
