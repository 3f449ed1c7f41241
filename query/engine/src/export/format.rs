//! The file format and the compression that a `COPY` statement selects.

use std::collections::HashMap;
use std::io::{self, Write as _};

use datafusion::common::{Result, plan_err};
use datafusion::sql::parser::CopyToStatement;
use datafusion::sql::sqlparser::ast::Value;
use pyralog_sql::syntax::SAFETENSORS;
use pyralog_zarr::StoreWriter;

use super::zarr;
use crate::failure::Failure;
use crate::file::{extension, format_extension};
use crate::tensors::ZARR;

/// The file format of a `COPY` statement. The default leaves the files as `DataFusion` has written them.
#[derive(Default)]
pub(crate) struct ExportFormat {
    /// The extension of the files in a target directory, without that of the compression.
    pub(super) extension: String,
    pub(super) compression: Option<Compression>,
    /// The options of a Zarr store, if that is the format.
    pub(super) zarr: Option<StoreWriter>,
    /// Whether the option `OVERWRITE` allows the deletion of the partitions of earlier exports.
    pub(super) overwrites: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

impl ExportFormat {
    /// Determines the format of a `COPY` statement, and rewrites the statement to a format that `DataFusion` knows.
    pub(super) fn prepare(copy: &mut CopyToStatement) -> Result<Self> {
        let is = |key: &str, name| key.to_lowercase().trim_start_matches("format.") == name;
        let named = copy.stored_as.iter().map(|name| name.to_lowercase());
        let Some((format, encoder)) =
            named.chain([format_extension(&copy.target)]).find_map(|name| {
                let encoder = match &*name {
                    "parquet" | "parq" => "PARQUET",
                    "arrow" | "feather" | "ipc" | SAFETENSORS | ZARR => "ARROW",
                    "csv" | "tsv" | "tab" => "CSV",
                    "json" | "jsonl" | "ndjson" => "JSON",
                    _ => return None,
                };
                Some((name, encoder))
            })
        else {
            return plan_err!(
                "cannot determine the format of {}\nuse a file extension or STORED AS with one of: parquet, arrow, csv, tsv, json, jsonl",
                copy.target
            );
        };
        copy.stored_as = Some(encoder.to_owned());
        if matches!(&*format, "tsv" | "tab")
            && !copy.options.iter().any(|it| is(&it.0, "delimiter"))
        {
            copy.options.push(("delimiter".to_owned(), Value::SingleQuotedString("\t".to_owned())));
        }
        let mut compression = Compression::named(&extension(&copy.target));
        if !matches!(encoder, "CSV" | "JSON") {
            if compression.is_some() {
                return plan_err!("only CSV, TSV and JSON files can be compressed as a whole");
            }
            let options = copy.options.iter_mut().filter(|_| encoder == "PARQUET");
            options.filter(|it| is(&it.0, "compression")).for_each(|it| add_level(&mut it.1));
        } else if let Some(at) = copy.options.iter().position(|it| is(&it.0, "compression")) {
            let name = copy.options.remove(at).1.to_string().trim_matches('\'').to_lowercase();
            compression = Compression::named(&name);
            if compression.is_none() && !matches!(&*name, "" | "uncompressed") {
                return plan_err!("the compression {name} is not supported\nuse gzip or zstd");
            }
        }
        let zarr = (format == ZARR).then(|| zarr::writer(std::mem::take(&mut copy.options)));
        let overwrites = take_overwrite(&mut copy.options)?;
        let zarr = zarr.transpose()?;
        Ok(Self { extension: format, compression, zarr, overwrites })
    }
}

/// Returns the options of a statement with the names that `DataFusion` expects. Fails for one that only its own reader and writer
/// of text would apply.
pub(crate) fn option_map(options: &[(String, Value)]) -> Result<HashMap<String, String>, Failure> {
    let entry = |(key, value): &(String, Value)| {
        let prefix = if key.contains('.') { "" } else { "format." };
        (
            format!("{prefix}{}", key.to_lowercase()),
            value.clone().into_string().unwrap_or_else(|| value.to_string()),
        )
    };
    let options: HashMap<_, _> = options.iter().map(entry).collect();
    let unsupported = [
        "ignore_leading_whitespace",
        "ignore_trailing_whitespace",
        "compression_level",
        "datetime_format",
    ];
    match unsupported.into_iter().find(|it| options.contains_key(&format!("format.{it}"))) {
        Some(name) => {
            Err(Failure::usage(format!("the option `{name}` is not supported"))
                .with_sqlstate("0A000"))
        }
        None => Ok(options),
    }
}

/// Removes the option `OVERWRITE`, and returns whether it was there.
fn take_overwrite(options: &mut Vec<(String, Value)>) -> Result<bool> {
    let is_overwrite = |key: &str| key.to_lowercase().trim_start_matches("format.") == "overwrite";
    let Some(at) = options.iter().position(|it| is_overwrite(&it.0)) else { return Ok(false) };
    // `false` would promise to keep a file that is replaced.
    if !options.remove(at).1.to_string().trim_matches('\'').eq_ignore_ascii_case("true") {
        return plan_err!("the option OVERWRITE can only be true");
    }
    Ok(true)
}

/// Gives a codec of Parquet its usual level, which the writer requires.
fn add_level(codec: &mut Value) {
    let leveled = match &*codec.to_string().trim_matches('\'').to_lowercase() {
        "zstd" => "zstd(3)",
        "gzip" => "gzip(6)",
        _ => return,
    };
    *codec = Value::SingleQuotedString(leveled.to_owned());
}

impl Compression {
    fn named(name: &str) -> Option<Self> {
        match name {
            "gz" | "gzip" => Some(Self::Gzip),
            "zst" | "zstd" => Some(Self::Zstd),
            _ => None,
        }
    }

    /// Compresses a block as an independent member. Both formats define a file as a sequence of members.
    pub(super) fn compress(self, block: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::Gzip => {
                let mut encoder =
                    flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
                encoder.write_all(block)?;
                encoder.finish()
            }
            Self::Zstd => zstd::encode_all(block, zstd::DEFAULT_COMPRESSION_LEVEL),
        }
    }
}
