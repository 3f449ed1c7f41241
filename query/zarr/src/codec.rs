//! Decodes the compressors, checksums and filters of both versions. The filters are those of the Python package `numcodecs`.
//!
//! The shape of a chunk bounds its size at every stage, so no size that a file states is trusted for an allocation.

use std::io::Read;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};
use pyralog_tensor::{Element, Number, Result, TensorError};

use crate::document::Object;
use crate::limits::{CHUNK_BYTES_MAX, CODECS_MAX};
use crate::{blosc, corrupt, too_large, unsupported};

/// The element types, each with its name in version 3 and its code in version 2.
pub(crate) const NUMBER_TYPES: [(Element, &str, &str); 13] = [
    (Element::Bool, "bool", "b1"),
    (Element::U8, "uint8", "u1"),
    (Element::U16, "uint16", "u2"),
    (Element::U32, "uint32", "u4"),
    (Element::U64, "uint64", "u8"),
    (Element::I8, "int8", "i1"),
    (Element::I16, "int16", "i2"),
    (Element::I32, "int32", "i4"),
    (Element::I64, "int64", "i8"),
    (Element::F16, "float16", "f2"),
    (Element::Bf16, "bfloat16", "bfloat16"),
    (Element::F32, "float32", "f4"),
    (Element::F64, "float64", "f8"),
];

/// An element type with its byte order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberType {
    pub(crate) element: Element,
    pub(crate) is_big_endian: bool,
}

/// One stage of the encoding of a chunk.
#[derive(Debug)]
pub(crate) enum Codec {
    Blosc,
    Gzip,
    Zlib,
    Zstd,
    /// An LZ4 block after its decoded size.
    Lz4,
    Checksum {
        compute: fn(&[u8]) -> u32,
        is_at_end: bool,
    },
    /// Big-endian elements of this size.
    Swap(usize),
    /// The first bytes of all elements of this size, then their second bytes, and so on.
    Shuffle(usize),
    /// The number of unused bits, and then eight booleans in each byte.
    PackBits,
    Numbers {
        filter: Filter,
        stored: NumberType,
        decoded: NumberType,
    },
}

/// The relation between stored and decoded numbers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Filter {
    Cast,
    Delta,
    Scale { scale: f64, offset: f64 },
}

/// The codecs of a chunk, in the order of encoding.
#[derive(Debug)]
pub(crate) struct Pipeline {
    codecs: Vec<Codec>,
    pub(crate) decoded_bytes: usize,
    /// The greatest size of the chunk at any stage.
    pub(crate) bytes_max: usize,
}

impl NumberType {
    /// Parses a name such as `float32`, `f4` or `>f4`.
    pub(crate) fn parse(name: &str) -> Result<Self> {
        let code = name.strip_prefix(['<', '>', '|', '=']).unwrap_or(name);
        let found = NUMBER_TYPES.iter().find(|it| it.1 == name || it.2 == code);
        let found =
            found.ok_or_else(|| unsupported(format_args!("the Zarr data type `{name:.100}`")))?;
        Ok(Self { element: found.0, is_big_endian: name.starts_with('>') })
    }

    fn swap(self, bytes: Vec<u8>) -> Vec<u8> {
        if self.is_big_endian { swap(bytes, self.element.width()) } else { bytes }
    }
}

impl Pipeline {
    pub(crate) fn new(codecs: Vec<Codec>, element: Element, chunk: &[usize]) -> Result<Self> {
        let decoded_bytes = chunk.iter().fold(element.width(), |all, it| all.saturating_mul(*it));
        let (mut bytes, mut widest) = (decoded_bytes, decoded_bytes);
        for codec in &codecs {
            if let Codec::Numbers { stored, decoded, .. } = codec {
                bytes = (bytes / decoded.element.width()).saturating_mul(stored.element.width());
                widest = widest.max(bytes);
            }
        }
        if widest > CHUNK_BYTES_MAX || codecs.len() > CODECS_MAX {
            return Err(too_large(format!(
                "a Zarr chunk can have {CHUNK_BYTES_MAX} bytes and {CODECS_MAX} codecs"
            )));
        }
        // Compressors add headers, and expand random data by less than an eighth.
        Ok(Self { codecs, decoded_bytes, bytes_max: widest + widest / 8 + 4096 })
    }

    pub(crate) fn decode(&self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let bytes = self
            .codecs
            .iter()
            .rev()
            .try_fold(bytes, |bytes, it| it.decode(bytes, self.bytes_max))?;
        if bytes.len() != self.decoded_bytes {
            return Err(corrupt(format_args!(
                "a chunk has {} bytes instead of {}",
                bytes.len(),
                self.decoded_bytes
            )));
        }
        Ok(bytes)
    }
}

impl Codec {
    /// Returns a codec, or `None` if decoding has nothing to do for it.
    pub(crate) fn parse(name: &str, configuration: &Object) -> Result<Option<Self>> {
        let numbers = |filter, stored: &str, decoded: &str| {
            let decoded: String = configuration.get(decoded)?;
            let stored = NumberType::parse(&configuration.get_or::<String>(stored, &*decoded)?)?;
            Ok::<_, TensorError>(Self::Numbers {
                filter,
                stored,
                decoded: NumberType::parse(&decoded)?,
            })
        };
        let float =
            |name| configuration.text(name).parse().map_err(|_| configuration.invalid(name));
        Ok(Some(match name {
            "blosc" => Self::Blosc,
            "gzip" => Self::Gzip,
            "zlib" => Self::Zlib,
            "zstd" => Self::Zstd,
            "lz4" => Self::Lz4,
            "crc32c" => Self::Checksum {
                compute: crc32c::crc32c,
                is_at_end: configuration.choice("location", ["end", "start"])? == 0,
            },
            "crc32" => Self::Checksum {
                compute: crc32,
                is_at_end: configuration.choice("location", ["start", "end"])? == 1,
            },
            "shuffle" => {
                Self::Shuffle(configuration.get_or::<usize>("elementsize", 4_usize)?.max(1))
            }
            "packbits" => Self::PackBits,
            "bitround" => return Ok(None),
            "astype" => numbers(Filter::Cast, "encode_dtype", "decode_dtype")?,
            "quantize" => numbers(Filter::Cast, "astype", "dtype")?,
            "delta" => numbers(Filter::Delta, "astype", "dtype")?,
            "fixedscaleoffset" => numbers(
                Filter::Scale { scale: float("scale")?, offset: float("offset")? },
                "astype",
                "dtype",
            )?,
            _ => return Err(unsupported(format_args!("the Zarr codec `{name:.100}`"))),
        }))
    }

    pub(crate) fn depends_on_order(&self) -> bool {
        matches!(self, Self::PackBits | Self::Numbers { filter: Filter::Delta, .. })
    }

    fn decode(&self, mut bytes: Vec<u8>, bytes_max: usize) -> Result<Vec<u8>> {
        let (name, decoded) = match *self {
            Self::Blosc => ("Blosc", blosc::decode(&bytes, bytes_max)),
            Self::Gzip => ("gzip", read_at_most(MultiGzDecoder::new(&bytes[..]), bytes_max)),
            Self::Zlib => ("zlib", read_at_most(ZlibDecoder::new(&bytes[..]), bytes_max)),
            Self::Zstd => ("zstd", zstd::bulk::decompress(&bytes, bytes_max).ok()),
            Self::Lz4 => ("LZ4", lz4(&bytes, bytes_max)),
            Self::PackBits => ("packbits", unpack_bits(&bytes, bytes_max)),
            Self::Numbers { filter, stored, decoded } => (
                "filtered",
                filter
                    .decode(&stored.swap(bytes), stored.element, decoded.element, bytes_max)
                    .map(|it| decoded.swap(it)),
            ),
            Self::Swap(width) => return Ok(swap(bytes, width)),
            Self::Shuffle(width) => {
                let mut elements = vec![0; bytes.len()];
                blosc::unshuffle(&bytes, width, &mut elements);
                return Ok(elements);
            }
            Self::Checksum { compute, is_at_end } => {
                let mismatch = || corrupt("a checksum does not match");
                let len = bytes.len().checked_sub(4).ok_or_else(mismatch)?;
                let stated: Vec<_> =
                    bytes.drain(if is_at_end { len..len + 4 } else { 0..4 }).collect();
                return if stated == compute(&bytes).to_le_bytes() {
                    Ok(bytes)
                } else {
                    Err(mismatch())
                };
            }
        };
        decoded.ok_or_else(|| {
            corrupt(format_args!("the {name} data is truncated, corrupt or larger than a chunk"))
        })
    }
}

impl Filter {
    /// Computes and rounds in the same types as `NumPy`. Integers wrap.
    fn decode(
        self,
        bytes: &[u8],
        stored: Element,
        decoded: Element,
        bytes_max: usize,
    ) -> Option<Vec<u8>> {
        let count = bytes.len() / stored.width();
        if count * stored.width() != bytes.len() || count * decoded.width() > bytes_max {
            return None;
        }
        let common = match self {
            Self::Scale { .. } if stored.is_float() => stored,
            Self::Scale { .. } => Element::F64,
            Self::Cast | Self::Delta => stored.promote(decoded),
        };
        let round = |float| common.round(Number::Float(float)).float();
        let (mut elements, mut previous) = (Vec::with_capacity(count * decoded.width()), None);
        for index in 0..count {
            let number = match (self, previous, stored.read(bytes, index)) {
                (Self::Delta, Some(Number::Integer(sum)), Number::Integer(it))
                    if !common.is_float() =>
                {
                    Number::Integer(sum + it)
                }
                (Self::Delta, Some(sum), it) => Number::Float(round(sum.float() + it.float())),
                (Self::Scale { scale, offset }, _, it) => {
                    Number::Float(round(round(it.float() / round(scale)) + round(offset)))
                }
                (_, _, it) => it,
            };
            previous = Some(number);
            match number {
                _ if decoded.is_float() || decoded == Element::Bool => {
                    decoded.push(number, &mut elements).ok()?;
                }
                Number::Integer(it) => {
                    elements.extend_from_slice(&it.to_le_bytes()[..decoded.width()]);
                }
                Number::Float(it) => decoded.push(Number::Float(it.trunc()), &mut elements).ok()?,
            }
        }
        Some(elements)
    }
}

pub(crate) fn read_at_most(reader: impl Read, bytes_max: usize) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(bytes_max + 1);
    let len = reader.take(bytes_max as u64 + 1).read_to_end(&mut bytes).ok()?;
    (len <= bytes_max).then_some(bytes)
}

fn lz4(bytes: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (len, block) =
        lz4_flex::block::uncompressed_size(bytes).ok().filter(|it| it.0 <= bytes_max)?;
    lz4_flex::block::decompress(block, len).ok().filter(|it| it.len() == len)
}

fn unpack_bits(bytes: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
    let (unused, bytes) = bytes.split_first()?;
    let count =
        (bytes.len() * 8).checked_sub(usize::from(*unused)).filter(|it| *it <= bytes_max)?;
    Some((0..count).map(|at| (bytes[at / 8] >> (7 - at % 8)) & 1).collect())
}

fn swap(mut bytes: Vec<u8>, width: usize) -> Vec<u8> {
    bytes.chunks_exact_mut(width).for_each(<[u8]>::reverse);
    bytes
}

fn crc32(bytes: &[u8]) -> u32 {
    let mut checksum = flate2::Crc::new();
    checksum.update(bytes);
    checksum.sum()
}
