//! The metadata documents of groups and arrays.
//!
//! An array whose elements cannot be read is still listed, because stores often have a few arrays of strings among their numbers.

use pyralog_tensor::{Element, Number, Result, Tensor};
use serde_json::value::RawValue;

use crate::codec::{Codec, NumberType, Pipeline};
use crate::document::{Object, extension};
use crate::layout::{Layout, ShardIndex};
use crate::limits::{AXES_MAX, LENGTH_MAX};
use crate::{corrupt, too_large, unsupported};

/// The file that describes a group or an array of version 3.
pub const NODE_3: &str = "zarr.json";
/// The file that describes an array of version 2.
pub const ARRAY_2: &str = ".zarray";
/// The file that marks a group of version 2.
pub const GROUP_2: &str = ".zgroup";
/// The file with the attributes of a group or an array of version 2.
pub const ATTRIBUTES_2: &str = ".zattrs";

/// The attribute in which xarray stores the names of the axes in version 2.
pub(crate) const DIMENSIONS_2: &str = "_ARRAY_DIMENSIONS";

const SHARDING: &str = "sharding_indexed";

const FIELDS_3: &str = "zarr_format node_type shape data_type chunk_grid chunk_key_encoding fill_value codecs attributes \
    dimension_names storage_transformers";

/// A directory of a store.
#[derive(Debug)]
pub enum Node {
    /// A directory of other nodes.
    Group,
    /// A directory of chunks.
    Array(Box<Array>),
}

/// The description of an array.
#[derive(Debug)]
pub struct Array {
    /// The name of the element type: that of a tensor's elements, or else the one in the metadata.
    pub dtype: String,
    /// The lengths of the axes.
    pub shape: Vec<usize>,
    /// The names of the axes, if the array has them.
    pub dimensions: Option<Vec<Option<String>>>,
    /// The user's attributes, as a JSON object.
    pub attributes: String,
    /// The layout of the elements, or the reason why they cannot be read.
    pub layout: Result<Layout>,
}

impl Node {
    /// Parses the document in `file`, which is [`NODE_3`], [`ARRAY_2`] or [`GROUP_2`]. `attributes` is the file [`ATTRIBUTES_2`].
    ///
    /// # Errors
    /// Fails if a document is malformed, or states neither a group nor the shape of an array.
    pub fn parse(file: &str, document: &[u8], attributes: Option<&[u8]>) -> Result<Self> {
        let (document, is_3) = (Object::parse(file, document)?, file == NODE_3);
        if document.get::<u8>("zarr_format")? != 2 + u8::from(is_3) {
            return Err(document.invalid("zarr_format"));
        }
        if file == GROUP_2 || is_3 && document.choice("node_type", ["array", "group"])? == 1 {
            return Ok(Self::Group);
        }
        let shape: Vec<usize> = document.get("shape")?;
        if shape.len() > AXES_MAX || shape.iter().any(|it| *it > LENGTH_MAX) {
            return Err(too_large(format!(
                "a Zarr array can have {AXES_MAX} axes of length {LENGTH_MAX}"
            )));
        }
        let mut attributes = match attributes {
            Some(bytes) => Object::parse(ATTRIBUTES_2, bytes)?,
            None => document.get_or("attributes", Object::default())?,
        };
        let (dtype, dimensions) = if is_3 {
            (extension(document.text("data_type"))?.0, document.get("dimension_names")?)
        } else {
            // A structured type is a list, and a malformed attribute is left to the user.
            let dimensions: Option<Vec<_>> = attributes.get(DIMENSIONS_2).unwrap_or(None);
            attributes.0.retain(|name, _| name != DIMENSIONS_2 || dimensions.is_none());
            // xarray marks missing elements with the fill value in version 2, and with this attribute in version 3.
            if dimensions.is_some() && document.get::<f64>("fill_value").is_ok() {
                let missing = document.0.get("fill_value").cloned();
                attributes.0.extend(missing.map(|it| ("_FillValue".to_owned(), it)));
            }
            (
                document.get("dtype").unwrap_or_else(|_| document.text("dtype").to_owned()),
                dimensions,
            )
        };
        let number = NumberType::parse(&dtype);
        let layout = number.clone().and_then(|number| {
            if is_3 {
                layout_3(&document, &shape, number.element)
            } else {
                layout_2(&document, &shape, number)
            }
        });
        let dtype = number.map_or(dtype, |it| it.element.name().to_owned());
        Ok(Self::Array(Box::new(Array {
            dtype,
            shape,
            dimensions,
            attributes: attributes.to_json(),
            layout,
        })))
    }
}

fn layout_2(document: &Object, shape: &[usize], number: NumberType) -> Result<Layout> {
    let chunk = chunk_shape(document, "chunks", shape)?;
    let mut codecs =
        Vec::from_iter(number.is_big_endian.then_some(Codec::Swap(number.element.width())));
    let filters: Vec<Object> = document.get_or("filters", [])?;
    for codec in filters.iter().chain(&document.get::<Option<Object>>("compressor")?) {
        codecs.extend(Codec::parse(&codec.get::<String>("id")?, codec)?);
    }
    let mut axes: Vec<_> = (0..shape.len()).collect();
    if document.choice("order", ["C", "F"])? == 1 {
        axes.reverse();
    }
    Ok(Layout {
        element: number.element,
        shape: shape.to_vec(),
        fill: fill_value(document, number.element)?,
        pipeline: Pipeline::new(codecs, number.element, &chunk)?,
        strides: strides(&chunk, &axes),
        chunk,
        key_prefix: None,
        key_separator: [".", "/"][document.choice("dimension_separator", [".", "/"])?],
        index: None,
    })
}

fn layout_3(document: &Object, shape: &[usize], element: Element) -> Result<Layout> {
    for name in document.0.keys().filter(|name| !FIELDS_3.split_whitespace().any(|it| it == *name))
    {
        if !document.get::<Object>(name).is_ok_and(|it| it.text("must_understand") == "false") {
            return Err(unsupported(format_args!("the Zarr extension `{name:.100}`")));
        }
    }
    if !["null", "[]"].contains(&document.text("storage_transformers")) {
        return Err(unsupported("a Zarr array with storage transformers"));
    }
    let mut chunk = match extension(document.text("chunk_grid"))? {
        (name, grid) if name == "regular" => chunk_shape(&grid, "chunk_shape", shape)?,
        (name, _) => return Err(unsupported(format_args!("the chunk grid `{name:.100}`"))),
    };
    let (encoding, keys) = extension(document.text("chunk_key_encoding"))?;
    let (key_prefix, separators) = match &*encoding {
        "default" => (Some("c"), ["/", "."]),
        "v2" => (None, [".", "/"]),
        _ => return Err(unsupported(format_args!("the chunk key encoding `{encoding:.100}`"))),
    };
    let (mut listed, mut index) = (codec_list(document, "codecs")?, None);
    if let [(name, sharding)] = &listed[..]
        && name == SHARDING
    {
        let inner = chunk_shape(sharding, "chunk_shape", shape)?;
        index = Some(shard_index(sharding, &chunk, &inner)?);
        (chunk, listed) = (inner, codec_list(sharding, "codecs")?);
    }
    let (codecs, axes) = codecs_3(&listed, element, shape.len())?;
    Ok(Layout {
        element,
        shape: shape.to_vec(),
        fill: fill_value(document, element)?,
        pipeline: Pipeline::new(codecs, element, &chunk)?,
        strides: strides(&chunk, &axes),
        chunk,
        key_prefix,
        key_separator: separators[keys.choice("separator", separators)?],
        index,
    })
}

fn shard_index(sharding: &Object, shard: &[usize], chunk: &[usize]) -> Result<ShardIndex> {
    if shard.iter().zip(chunk).any(|(shard, chunk)| shard % chunk != 0) {
        return Err(corrupt("the shape of a shard is not a multiple of that of its chunks"));
    }
    let counts: Vec<_> = shard.iter().zip(chunk).map(|(shard, chunk)| shard / chunk).collect();
    let (codecs, axes) =
        codecs_3(&codec_list(sharding, "index_codecs")?, Element::U64, counts.len() + 1)?;
    let checksums = codecs.iter().filter(|it| matches!(it, Codec::Checksum { .. })).count();
    if !axes.is_sorted()
        || codecs.iter().filter(|it| !matches!(it, Codec::Swap(_))).count() > checksums
    {
        return Err(unsupported("a compressed or transposed shard index"));
    }
    let pipeline = Pipeline::new(codecs, Element::U64, &[&counts[..], &[2]].concat())?;
    let is_at_end = sharding.choice("index_location", ["end", "start"])? == 0;
    Ok(ShardIndex { bytes: pipeline.decoded_bytes + 4 * checksums, counts, pipeline, is_at_end })
}

fn codec_list(object: &Object, field: &str) -> Result<Vec<(String, Object)>> {
    object.get::<Vec<Box<RawValue>>>(field)?.iter().map(|it| extension(it.get())).collect()
}

/// Returns the codecs of a chunk, and its axes in the order in which they are stored.
fn codecs_3(
    listed: &[(String, Object)],
    mut element: Element,
    rank: usize,
) -> Result<(Vec<Codec>, Vec<usize>)> {
    let (mut codecs, mut axes, mut is_bytes) = (Vec::new(), (0..rank).collect::<Vec<_>>(), false);
    let mut is_transposed = false;
    for (name, configuration) in listed {
        match &**name {
            SHARDING => {
                return Err(unsupported(
                    "`sharding_indexed` within a shard or beside other codecs",
                ));
            }
            "bytes" | "transpose" if is_bytes => {
                return Err(corrupt(format_args!("the codec `{name}` follows `bytes`")));
            }
            "bytes" => {
                let is_big_endian = configuration.choice("endian", ["little", "big"])? == 1;
                codecs.extend(is_big_endian.then_some(Codec::Swap(element.width())));
                is_bytes = true;
            }
            "transpose" => {
                let order: Vec<usize> = configuration.get("order")?;
                if order.len() != rank || !(0..rank).all(|it| order.contains(&it)) {
                    return Err(configuration.invalid("order"));
                }
                (axes, is_transposed) = (order.iter().map(|it| axes[*it]).collect(), true);
            }
            _ => {
                let codec =
                    Codec::parse(name.strip_prefix("numcodecs.").unwrap_or(name), configuration)?;
                if let Some(Codec::Numbers { stored, decoded, .. }) = &codec {
                    // The codec `bytes` alone determines the byte order.
                    if stored.is_big_endian || decoded.is_big_endian {
                        return Err(unsupported("a big-endian filter in Zarr 3"));
                    }
                    element = stored.element;
                }
                codecs.extend(codec);
            }
        }
    }
    if !is_bytes {
        return Err(corrupt("the codec `bytes` is missing"));
    }
    // A transposition only changes the strides here, so it must commute with the other codecs.
    if is_transposed && codecs.iter().any(Codec::depends_on_order) {
        return Err(unsupported("the codec `transpose` together with `delta` or `packbits`"));
    }
    Ok((codecs, axes))
}

fn chunk_shape(object: &Object, field: &str, shape: &[usize]) -> Result<Vec<usize>> {
    let chunk: Vec<usize> = object.get(field)?;
    // An empty axis has no chunks, and some writers give them the length 0.
    if chunk.len() != shape.len()
        || chunk.iter().zip(shape).any(|(chunk, axis)| *chunk == 0 && *axis > 0)
    {
        return Err(object.invalid(field));
    }
    Ok(chunk.into_iter().map(|it| it.max(1)).collect())
}

/// Returns the distance between neighbouring elements along each axis of a chunk, whose size is within the limit.
fn strides(chunk: &[usize], stored_axes: &[usize]) -> Vec<usize> {
    let (mut strides, mut next) = (vec![0; chunk.len()], 1);
    for axis in stored_axes.iter().rev() {
        (strides[*axis], next) = (next, next * chunk[*axis]);
    }
    strides
}

/// Returns the little-endian bytes of the elements of missing chunks. Like the Python package, it takes null for 0.
fn fill_value(document: &Object, element: Element) -> Result<Vec<u8>> {
    let (text, invalid) =
        (document.text("fill_value").trim_matches('"'), || document.invalid("fill_value"));
    if let Some(digits) = text.strip_prefix("0x").filter(|it| it.len() == 2 * element.width()) {
        let bits = u64::from_str_radix(digits, 16).map_err(|_| invalid())?;
        return Ok(bits.to_le_bytes()[..element.width()].to_vec());
    }
    let number = match text {
        "null" | "false" => Number::Integer(0),
        "true" => Number::Integer(1),
        _ if let (Ok(integer), false) = (text.parse(), element.is_float()) => {
            Number::Integer(integer)
        }
        _ => Number::Float(text.parse().map_err(|_| invalid())?),
    };
    Ok(Tensor::collect(element, Vec::new(), [Ok(number)]).map_err(|_| invalid())?.data().to_vec())
}
