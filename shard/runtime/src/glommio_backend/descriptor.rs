//! Lends glommio's file descriptors to system calls that glommio does not provide.

use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, IntoRawFd};

/// The glommio types that own their descriptor for their whole lifetime.
///
/// The trait is private, so that `lend` cannot be called with any other type that has a raw descriptor.
pub(super) trait OwnsDescriptor: AsRawFd {}

impl OwnsDescriptor for glommio::io::DmaFile {}
impl OwnsDescriptor for glommio::net::TcpStream {}

/// Borrows the descriptor of `owner` for as long as `owner` is borrowed.
#[expect(
    unsafe_code,
    reason = "glommio 0.9 implements AsRawFd but not AsFd; docs/internals/unsafe.md"
)]
pub(super) fn lend<T: OwnsDescriptor>(owner: &T) -> BorrowedFd<'_> {
    // SAFETY: The trait is private and implemented only for types that hold an open descriptor from construction until
    // they are dropped or consumed by `close`. (`DmaFile`: `GlommioFile` closes in `drop` or `close(self)`.
    // `TcpStream`: it contains a `std::net::TcpStream`.) The result borrows `owner`, so neither can happen during its
    // lifetime. The descriptor is not -1, because `DmaFile` and `TcpStream` are only constructed from successful calls.
    unsafe { BorrowedFd::borrow_raw(owner.as_raw_fd()) }
}

/// Transfers a listening socket to glommio, whose own `bind` hard-codes the socket options.
#[expect(
    unsafe_code,
    reason = "glommio's listener can wrap a socket only through FromRawFd; docs/internals/unsafe.md"
)]
pub(super) fn adopt_listener(socket: socket2::Socket) -> glommio::net::TcpListener {
    // SAFETY: `into_raw_fd` releases ownership of an open descriptor and `from_raw_fd` takes it, so there is exactly
    // one owner before and after. The descriptor is a bound, listening stream socket, as `from_raw_fd` requires.
    unsafe { glommio::net::TcpListener::from_raw_fd(socket.into_raw_fd()) }
}
