//! The TOML form of scenario values: a string in the syntax of the flag, or a plain number.

use serde::{Deserialize, Deserializer};

/// A TOML value that is a string or a number.
#[derive(Deserialize)]
#[serde(untagged)]
enum TextOrNumber {
    Whole(u64),
    Broken(f64),
    Text(String),
}

fn written<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    Ok(match TextOrNumber::deserialize(deserializer)? {
        TextOrNumber::Whole(number) => number.to_string(),
        TextOrNumber::Broken(number) => number.to_string(),
        TextOrNumber::Text(text) => text,
    })
}

/// Serializes and deserializes a size in bytes.
pub(super) mod bytes {
    use serde::{Deserializer, Serializer, de::Error as _};

    use pyralog_formats::quantity::{parse_size, size_exact};

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    pub(crate) fn serialize<S: Serializer>(value: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&size_exact(*value))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        parse_size(&super::written(from)?).map_err(D::Error::custom)
    }
}

/// Serializes and deserializes a duration.
pub(super) mod duration {
    use std::time::Duration;

    use serde::{Deserializer, Serializer, de::Error as _};

    use pyralog_formats::quantity::{duration_exact, parse_duration};

    pub(crate) fn serialize<S: Serializer>(value: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&duration_exact(*value))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        parse_duration(&super::written(from)?).map_err(D::Error::custom)
    }
}

/// Serializes and deserializes any type that implements `Display` and `FromStr`.
pub(super) mod parsed {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserializer, Serializer, de::Error as _};

    pub(crate) fn serialize<T: Display, S: Serializer>(
        value: &T,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub(crate) fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err = String>,
        D: Deserializer<'de>,
    {
        super::written(from)?.parse().map_err(D::Error::custom)
    }
}
