//! quickcheck with a fixed seed, so that the same code always gives the same test result.
//!
//! Tests import this package under the name `quickcheck`. `QUICKCHECK_TESTS=100000` tries more values, and its first
//! values are the same as in a default run.
#![forbid(unsafe_code)]

pub use quickcheck::{Arbitrary, Gen, QuickCheck as Tester, TestResult, Testable};

/// The default generator size of quickcheck.
const SIZE: usize = 100;

/// A factory for a [`Tester`] with a fixed seed.
#[derive(Debug)]
pub struct QuickCheck;

impl QuickCheck {
    /// Returns a tester that always generates the same values.
    #[expect(
        clippy::new_ret_no_self,
        reason = "a drop-in replacement for quickcheck's type of the same name"
    )]
    #[must_use]
    pub fn new() -> Tester {
        Tester::new().rng(seeded(SIZE))
    }
}

/// Returns a generator of values up to `size` that always produces the same sequence.
#[must_use]
pub fn seeded(size: usize) -> Gen {
    Gen::from_size_and_seed(size, 1)
}

/// Tests a property, and panics with the smallest arguments that violate it.
pub fn quickcheck(property: impl Testable) {
    QuickCheck::new().quickcheck(property);
}

/// Turns each function into a test of a property that must hold for all arguments.
#[macro_export]
macro_rules! quickcheck {
    ($($(#[$attribute:meta])* fn $name:ident($($argument:ident: $type:ty),* $(,)?) -> $result:ty $body:block)*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            fn property($($argument: $type),*) -> $result $body
            $crate::quickcheck(property as fn($($type),*) -> $result);
        }
    )*};
}
