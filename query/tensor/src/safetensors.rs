//! The Safetensors file format.
//!
//! ```text
//! | length of the header: u64, little-endian | header: a JSON object with an entry for each tensor | elements of all tensors |
//! ```
//!
//! The `safetensors` crate needs a whole file in memory and accepts duplicate names, so this module reads the header itself.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _, Serialize};

use crate::element::Element;
use crate::error::{Result, TensorError, error};
use crate::limits::HEADER_BYTES_MAX;
use crate::tensor::{Tensor, lengths};
use crate::tensor_type::TensorType;

/// The bytes that hold the length of the header.
pub const PREFIX_BYTES: u64 = 8;

const METADATA: &str = "__metadata__";

/// The prefixes of the element types that can be listed but not read, each with its size in bits.
const OTHER_TYPES: [(&str, usize); 4] = [("F4", 4), ("F6_", 6), ("F8_", 8), ("C64", 64)];

/// The description of one tensor in a file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The name of the element type, such as `F32`.
    pub dtype: String,
    /// The lengths of the axes.
    pub shape: Vec<usize>,
    /// The start and the end of the elements: in the file once the header has been checked, and before that after the header.
    data_offsets: [u64; 2],
}

/// Reads the entries of a header, including those with the same name.
struct Entries;

impl Entry {
    /// Returns the position of the elements in the file.
    #[must_use]
    pub fn range(&self) -> Range<u64> {
        self.data_offsets[0]..self.data_offsets[1]
    }

    /// Returns the type of the elements.
    ///
    /// # Errors
    /// Fails if the type is not supported, or if the shape exceeds a limit.
    pub fn readable_element(&self) -> Result<Element> {
        TensorType::new(None, Some(&lengths(&self.shape)))?;
        Element::named(&self.dtype).ok_or_else(|| {
            error("0A000", format!("the element type {} is not supported", self.dtype))
        })
    }

    /// Returns the size that follows from the type and the shape.
    fn bytes(&self) -> Option<u64> {
        let other = || OTHER_TYPES.iter().find(|it| self.dtype.starts_with(it.0)).map(|it| it.1);
        let bits = Element::named(&self.dtype).map(|it| it.width() * 8).or_else(other)?;
        let bits = self.shape.iter().try_fold(bits, |all, it| all.checked_mul(*it))?;
        bits.is_multiple_of(8).then_some(bits as u64 / 8)
    }
}

impl<'de> Visitor<'de> for Entries {
    type Value = Vec<(String, Entry)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(
        self,
        mut map: A,
    ) -> std::result::Result<Self::Value, A::Error> {
        let mut entries = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if name == METADATA {
                map.next_value::<Option<BTreeMap<String, String>>>()?;
            } else {
                entries.push((name, map.next_value()?));
            }
        }
        Ok(entries)
    }
}

/// Returns the position of the header, given the first [`PREFIX_BYTES`] of a file and its size.
///
/// # Errors
/// Fails if the header does not fit in the file, or exceeds the limit.
pub fn header_range(prefix: &[u8], file_bytes: u64) -> Result<Range<u64>> {
    match prefix.try_into().map(u64::from_le_bytes) {
        Ok(len) if len <= file_bytes.saturating_sub(PREFIX_BYTES) => {
            check_header_size(len).map(|()| PREFIX_BYTES..PREFIX_BYTES + len)
        }
        _ => Err(corrupt("it ends within its header")),
    }
}

/// Returns the names and entries of a header, in the order of their data.
///
/// # Errors
/// Fails unless the tensors have distinct names, and their sizes and positions cover the rest of the file exactly.
pub fn entries(header: &[u8], file_bytes: u64) -> Result<Vec<(String, Entry)>> {
    let mut reader = serde_json::Deserializer::from_slice(header);
    let entries = reader.deserialize_map(Entries).and_then(|it| reader.end().map(|()| it));
    let mut entries =
        entries.map_err(|error| corrupt(format_args!("its header is malformed: {error}")))?;
    entries.sort_by_key(|it| it.1.data_offsets);
    let (base, mut names, mut end) = (PREFIX_BYTES + header.len() as u64, BTreeSet::new(), 0);
    for (name, entry) in &mut entries {
        let [start, stop] = entry.data_offsets;
        let problem = match entry.bytes() {
            _ if !names.insert(&*name) => "is listed twice",
            _ if start != end => "does not start where the previous tensor ends",
            _ if stop > file_bytes.saturating_sub(base) => "ends after the file",
            None => "has an invalid type or shape",
            bytes if bytes != stop.checked_sub(start) => "has a size that does not match its shape",
            _ => {
                (end, entry.data_offsets) = (stop, [base + start, base + stop]);
                continue;
            }
        };
        return Err(corrupt(format_args!("the tensor `{name:.100}` {problem}")));
    }
    if base + end != file_bytes {
        return Err(corrupt("it has data after its last tensor"));
    }
    Ok(entries)
}

/// Returns the start of a file, and sorts the tensors into the order in which their data must follow it. Each is then aligned.
///
/// # Errors
/// Fails if a name is repeated or reserved, or if the header exceeds the limit.
pub fn header(tensors: &mut [(&str, Tensor<'_>)]) -> Result<Vec<u8>> {
    tensors.sort_by_key(|(name, tensor)| (std::cmp::Reverse(tensor.element().width()), *name));
    let (mut entries, mut end) = (BTreeMap::new(), 0);
    for (name, tensor) in &*tensors {
        let data_offsets = [end, end + tensor.data().len() as u64];
        let (dtype, shape) = (tensor.element().name().to_uppercase(), tensor.shape().to_vec());
        if *name == METADATA
            || entries.insert(*name, Entry { dtype, shape, data_offsets }).is_some()
        {
            return Err(error(
                "22023",
                format!("the tensor name `{name:.100}` is repeated or reserved"),
            ));
        }
        end = data_offsets[1];
    }
    let mut json = serde_json::to_vec(&entries).map_err(corrupt)?;
    json.resize(json.len().next_multiple_of(8), b' ');
    check_header_size(json.len() as u64)?;
    Ok([&(json.len() as u64).to_le_bytes(), &json[..]].concat())
}

fn check_header_size(bytes: u64) -> Result<()> {
    if bytes > HEADER_BYTES_MAX as u64 {
        return Err(error(
            "54000",
            format!("a Safetensors header can have {HEADER_BYTES_MAX} bytes"),
        ));
    }
    Ok(())
}

fn corrupt(reason: impl fmt::Display) -> TensorError {
    error("22P04", format!("not a valid Safetensors file: {reason}"))
}
