//! Declares Kafka messages in the [field encoding](pyralog_wire::fields).
//!
//! The `kafka-protocol` crate is not used, because it preallocates as many elements as a length field claims. With that
//! crate, twenty bytes from an untrusted client could crash the server. The tests use the crate as the peer.

pub(crate) use pyralog_wire::fields::{
    COPY_BYTES_MAX, Field, Malformed, Nullable, Pieces, Reader, Writer,
};

/// Declares messages like [`pyralog_wire::structures!`], with a random generator for the fuzz tests.
macro_rules! messages {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident {
            $($(#[doc = $about:literal])* $field:ident: $type:ty [$($versions:tt)+] $(= $value:expr)?,)*
        }
    )+) => {$(
        pyralog_wire::structures! {
            $(#[doc = $doc])+
            pub(crate) struct $name { $($(#[doc = $about])* $field: $type [$($versions)+] $(= $value)?,)* }
        }

        #[cfg(test)]
        impl $crate::fuzz::RandomField for $name {
            fn thrown(dice: &mut quickcheck::Gen) -> Self {
                Self { $($field: $crate::fuzz::RandomField::thrown(dice),)* }
            }
        }
    )+};
}
pub(crate) use messages;
