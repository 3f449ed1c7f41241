//! Produces the files of a new store, and recognizes those of an existing one.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use pyralog_tensor::{Element, Result, Tensor, TensorError, TensorType};
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::codec::NUMBER_TYPES;
use crate::document::Object;
use crate::limits::{CHUNK_BYTES_DEFAULT, METADATA_BYTES_MAX, WRITTEN_FILES_MAX};
use crate::metadata::{ARRAY_2, ATTRIBUTES_2, DIMENSIONS_2, GROUP_2, NODE_3, Node};
use crate::too_large;

const GZIP_LEVEL: u32 = 5;
const ZSTD_LEVEL: i32 = 3;

/// The options of a new store, and the names that it has so far. The default is version 3 with zstd.
#[derive(Clone, Debug, Default)]
pub struct StoreWriter {
    is_version_2: bool,
    compression: Compression,
    /// The lengths of a chunk along the first axes.
    chunk: Option<Vec<usize>>,
    arrays: BTreeSet<String>,
    groups: BTreeSet<String>,
    files: usize,
}

/// An array to write.
#[derive(Debug)]
pub struct NamedArray<'a> {
    /// The path within the store. It is empty if the store is this one array.
    pub name: &'a str,
    /// The elements. Those of type `bf16`, which Zarr's core lacks, are written as `f32`.
    pub tensor: Tensor<'a>,
    /// A name for each axis.
    pub dimensions: Option<Vec<Option<&'a str>>>,
    /// A JSON object.
    pub attributes: Option<&'a str>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Compression {
    #[default]
    Zstd,
    Gzip,
    None,
}

impl StoreWriter {
    /// Sets the option `version`, `chunks` or `compression`.
    ///
    /// # Errors
    /// Fails if there is no such option or value.
    pub fn set(&mut self, option: &str, value: &str) -> Result<()> {
        let lengths = value.split(',').map(|it| it.trim().parse().ok().filter(|it| *it > 0));
        match (option, value) {
            ("version", "2" | "3") => self.is_version_2 = value == "2",
            ("compression", "zstd") => self.compression = Compression::Zstd,
            ("compression", "gzip") => self.compression = Compression::Gzip,
            ("compression", "uncompressed") => self.compression = Compression::None,
            ("chunks", _) if let Some(chunk) = lengths.collect::<Option<Vec<usize>>>() => {
                self.chunk = Some(chunk);
            }
            _ => {
                return Err(invalid(format!(
                    "Zarr has no option {option:.100} '{value:.100}': use version 2 or 3, chunks such as '100,100', \
                     and compression zstd, gzip or uncompressed"
                )));
            }
        }
        Ok(())
    }

    /// Passes the path and the content of each file of an array to `write`.
    ///
    /// # Errors
    /// Fails if the array is invalid or its name conflicts with an earlier one, if the store exceeds a limit, or if `write` fails.
    pub fn add<E: From<TensorError> + From<io::Error>>(
        &mut self,
        mut array: NamedArray<'_>,
        mut write: impl FnMut(String, Vec<u8>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        self.claim(array.name)?;
        if array.tensor.element() == Element::Bf16 {
            array.tensor = array.tensor.cast(TensorType::new(Some(Element::F32), None)?)?;
        }
        let chunk = self.chunk_shape(&array.tensor);
        let documents = self.documents(&array, &chunk)?;
        let chunks =
            array.tensor.shape().iter().zip(&chunk).map(|(axis, chunk)| axis.div_ceil(*chunk));
        self.files += chunks.product::<usize>() + documents.len();
        if self.files + self.groups.len() > WRITTEN_FILES_MAX {
            return Err(too_large(format!(
                "a written Zarr store can have {WRITTEN_FILES_MAX} files: use larger chunks"
            ))
            .into());
        }
        // The reader's layout of the new document determines the files.
        if let Node::Array(stored) = Node::parse(documents[0].0, documents[0].1.as_bytes(), None)? {
            let layout = stored.layout?;
            let slice = layout.slice("...", &[])?;
            for part in slice.parts() {
                let chunk = self.compression.encode(slice.chunk_of(&part, array.tensor.data()))?;
                write(path(array.name, &layout.locate(&part).0), chunk)?;
            }
        }
        documents
            .into_iter()
            .try_for_each(|(file, text)| write(path(array.name, file), text.into()))
    }

    /// Returns the path and the content of the file of each group. A store without arrays is an empty group.
    pub fn groups(&self) -> impl Iterator<Item = (String, Vec<u8>)> {
        let (file, text) = if self.is_version_2 {
            (GROUP_2, r#"{"zarr_format":2}"#)
        } else {
            (NODE_3, r#"{"zarr_format":3,"node_type":"group"}"#)
        };
        let names =
            self.groups.iter().map(String::as_str).chain(self.arrays.is_empty().then_some(""));
        names.map(move |name| (path(name, file), text.into()))
    }

    fn claim(&mut self, name: &str) -> Result<()> {
        let is_invalid = |part: &str| {
            part.trim_matches('.').is_empty()
                || part.starts_with("__")
                || is_metadata(part)
                || part.contains(|it: char| it.is_control() || it == '\\')
        };
        if !name.is_empty() && name.split('/').any(is_invalid) {
            return Err(invalid(format!("`{name:.100}` cannot be the name of a Zarr array")));
        }
        let parents = name.match_indices('/').map(|(at, _)| &name[..at]);
        let parents: Vec<_> = parents.chain((!name.is_empty()).then_some("")).collect();
        if self.groups.contains(name)
            || parents.iter().any(|it| self.arrays.contains(*it))
            || !self.arrays.insert(name.to_owned())
        {
            return Err(invalid(format!(
                "the array name `{name:.100}` is repeated, or one array would be within another"
            )));
        }
        self.groups.extend(parents.into_iter().map(str::to_owned));
        Ok(())
    }

    fn chunk_shape(&self, tensor: &Tensor<'_>) -> Vec<usize> {
        let mut chunk: Vec<_> = tensor.shape().iter().map(|it| *it.max(&1)).collect();
        if let Some(lengths) = &self.chunk {
            chunk.iter_mut().zip(lengths).for_each(|(own, stated)| *own = *stated.min(own));
            return chunk;
        }
        while chunk.iter().product::<usize>() * tensor.element().width() > CHUNK_BYTES_DEFAULT
            && let Some(longest) = chunk.iter_mut().rev().max()
        {
            *longest = longest.div_ceil(2);
        }
        chunk
    }

    /// Returns the names and the contents of the metadata files. The first describes the array.
    fn documents(
        &self,
        array: &NamedArray<'_>,
        chunk: &[usize],
    ) -> Result<Vec<(&'static str, String)>> {
        let (element, shape) = (array.tensor.element(), array.tensor.shape());
        let mut attributes =
            Object::parse("`attributes`", array.attributes.unwrap_or("{}").as_bytes())?;
        if array.dimensions.as_ref().is_some_and(|it| it.len() != shape.len()) {
            return Err(invalid(format!(
                "`dimensions` must have a name for each of the {} axes",
                shape.len()
            )));
        }
        let (_, name, code) =
            NUMBER_TYPES.into_iter().find(|it| it.0 == element).expect("all types are listed");
        let (compressor, codec) = self.compression.metadata();
        let documents = if self.is_version_2 {
            // xarray needs the attribute even for a scalar, although version 3 omits its empty list of names.
            let dimensions = array.dimensions.as_deref().or(shape.is_empty().then_some(&[]));
            let dimensions = dimensions.map(|it| to_raw_value(it).expect("it is a list"));
            attributes.0.extend(dimensions.map(|it| (DIMENSIONS_2.to_owned(), it)));
            // xarray would treat the elements that equal a fill value as missing.
            let document = json!({
                "zarr_format": 2, "shape": shape, "chunks": chunk, "order": "C", "fill_value": null, "filters": null,
                "dtype": format!("{}{code}", if element.width() == 1 { '|' } else { '<' }), "compressor": compressor,
            });
            vec![(ARRAY_2, document.to_string()), (ATTRIBUTES_2, attributes.to_json())]
        } else {
            let bytes = json!({ "name": "bytes", "configuration": { "endian": "little" } });
            let mut document = json!({
                "zarr_format": 3, "node_type": "array", "shape": shape, "data_type": name,
                "chunk_grid": { "name": "regular", "configuration": { "chunk_shape": chunk } },
                "chunk_key_encoding": { "name": "default", "configuration": { "separator": "/" } },
                "fill_value": if element == Element::Bool { json!(false) } else { json!(0) },
                "codecs": std::iter::once(bytes).chain(codec).collect::<Vec<_>>(),
            });
            if let Some(dimensions) = &array.dimensions {
                document["dimension_names"] = json!(dimensions);
            }
            vec![(
                NODE_3,
                format!(
                    r#"{{"attributes":{},{}"#,
                    attributes.to_json(),
                    &document.to_string()[1..]
                ),
            )]
        };
        if documents.iter().any(|it| it.1.len() > METADATA_BYTES_MAX) {
            return Err(too_large(format!(
                "the metadata of a Zarr array can have {METADATA_BYTES_MAX} bytes"
            )));
        }
        Ok(documents)
    }
}

impl Compression {
    /// Returns the compressor of version 2, and the codec of version 3.
    fn metadata(self) -> (Value, Option<Value>) {
        let (name, configuration) = match self {
            Self::Zstd => ("zstd", json!({ "level": ZSTD_LEVEL, "checksum": true })),
            Self::Gzip => ("gzip", json!({ "level": GZIP_LEVEL })),
            Self::None => return (Value::Null, None),
        };
        (
            json!({ "id": name, "level": configuration["level"] }),
            Some(json!({ "name": name, "configuration": configuration })),
        )
    }

    fn encode(self, chunk: Vec<u8>) -> io::Result<Vec<u8>> {
        match self {
            Self::Zstd => {
                let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
                compressor.set_parameter(zstd::zstd_safe::CParameter::ChecksumFlag(true))?;
                compressor.compress(&chunk)
            }
            Self::Gzip => {
                let mut encoder =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::new(GZIP_LEVEL));
                encoder.write_all(&chunk)?;
                encoder.finish()
            }
            Self::None => Ok(chunk),
        }
    }
}

/// Returns whether a path names a metadata document.
#[must_use]
pub fn is_metadata(path: &str) -> bool {
    [NODE_3, ARRAY_2, GROUP_2, ATTRIBUTES_2, ".zmetadata"].contains(&file_name(path))
}

/// Checks that a directory with files at these relative paths is empty, or is a store and nothing else.
///
/// # Errors
/// Fails if replacing the directory would delete any other file.
pub fn check_replaceable(paths: &[impl AsRef<str>]) -> Result<()> {
    let is_number = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit());
    let is_chunk = |name: &str| {
        name == "c" || name.strip_prefix("c.").unwrap_or(name).split('.').all(is_number)
    };
    let has_root = paths.iter().any(|it| [NODE_3, ARRAY_2, GROUP_2].contains(&it.as_ref()));
    match paths
        .iter()
        .map(AsRef::as_ref)
        .find(|it| !(has_root && (is_metadata(it) || is_chunk(file_name(it)))))
    {
        Some(other) => Err(invalid(format!(
            "the target has the file `{other}`, which is not part of a Zarr store"
        ))),
        None => Ok(()),
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn path(directory: &str, file: &str) -> String {
    if directory.is_empty() { file.to_owned() } else { format!("{directory}/{file}") }
}

fn invalid(message: String) -> TensorError {
    TensorError { code: "22023", message }
}
