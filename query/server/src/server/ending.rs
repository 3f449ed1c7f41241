//! Resets an HTTP/1.0 connection whose response is incomplete.
//!
//! That version has no chunks, so a streamed body ends when the connection closes. A client would take an orderly close after a
//! failure, or after a crash of the server, for the end of the result.

use std::os::fd::{AsFd as _, OwnedFd};

use axum::http::Version;
use nix::libc::linger;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::TcpStream;

/// A second descriptor of a connection, which outlives that of the HTTP server.
pub(super) struct Ending(Option<OwnedFd>);

impl Ending {
    pub(super) fn new(stream: &TcpStream) -> Self {
        Self(stream.as_fd().try_clone_to_owned().ok())
    }

    /// Notes a request. After one in HTTP/1.0, closing the connection resets it.
    pub(super) fn begin(&self, version: Version) {
        if version == Version::HTTP_10 {
            self.set_reset(true);
        }
    }

    /// Lets the connection close in order, after all responses have been written.
    pub(super) fn complete(&self) {
        self.set_reset(false);
    }

    fn set_reset(&self, is_reset: bool) {
        if let Some(socket) = &self.0 {
            let option = linger { l_onoff: is_reset.into(), l_linger: 0 };
            setsockopt(socket, sockopt::Linger, &option).ok(); // Only the client of a broken connection would notice.
        }
    }
}
