//! The SQL functions that this package adds to every statement: those in stored definitions, and those for file references.

use datafusion::execution::memory_pool::MemoryReservation;
use pyralog_documents::Jsonb;
use pyralog_engine::session::Session;
use pyralog_engine::{FileReference, ReferencedFiles};
use pyralog_sql::functions::{Arguments, Functions};
use pyralog_values::{Datum, Error};

use crate::error::{Result, fail, for_function};

/// The function that returns the text which an index stores for a `jsonb` value.
pub(crate) const EQUALITY_KEY: &str = "jsonb_key";

/// The names of the functions that read files.
pub(crate) const FILE_FUNCTIONS: [&str; 3] = ["file_reference", "file_content", "file_tensor"];

type FileFunction =
    fn(&ReferencedFiles, &MemoryReservation, &Arguments<'_>) -> Result<Datum<'static>>;

/// Returns the functions, with the roots and the limits of a session.
pub(crate) fn of_session(session: &Session) -> Functions {
    let mut all = Functions::default();
    all.row("jsonb_key(jsonb) text", |it| Ok(Jsonb::parse(it.text(0))?.equality_key()?.into()));
    // The key and the value of a log are binary if a record is not UTF-8, and GraphQL reads them without knowing which.
    all.row("valid_text(bytea) text", |it| Ok(str::from_utf8(it.at(0).bytes()).ok().into()));
    all.sql("valid_text(text) text", "$1");
    crate::graph::schema::declare(&mut all);
    let files: [(&str, FileFunction); 4] = [
        ("file_reference(text) jsonb", reference),
        ("file_reference(text, int8, int8) jsonb", reference),
        ("file_content(jsonb) bytea", |files, memory, it| {
            Ok(files.content(&FileReference::parse(it.text(0))?, memory)?.into())
        }),
        ("file_tensor(jsonb, text) tensor", |files, memory, it| {
            let mut bytes = Vec::new();
            files
                .tensor(&FileReference::parse(it.text(0))?, it.text(1), memory)?
                .encode(&mut bytes);
            Ok(bytes.into())
        }),
    ];
    for (signature, body) in files {
        let files = ReferencedFiles::of(session);
        let declaration = all.batch(signature, move |call, arguments, rows| {
            let (files, memory) = files.restarted();
            call.map_rows(arguments, rows, &|row| {
                if row.iter().any(Datum::is_null) {
                    Ok(Datum::Null)
                } else {
                    body(&files, &memory, row).map_err(for_function)
                }
            })
        });
        // Neither a plan nor an index may keep a result after the file has changed.
        declaration.volatile();
    }
    for text in ["json", "text"] {
        all.sql(&format!("file_content({text}) bytea"), "file_content($1::jsonb)").volatile();
        all.sql(&format!("file_tensor({text}, text) tensor"), "file_tensor($1::jsonb, $2)")
            .volatile();
    }
    all
}

fn reference(
    files: &ReferencedFiles,
    _: &MemoryReservation,
    arguments: &Arguments<'_>,
) -> Result<Datum<'static>> {
    let number = |it: &Datum<'_>| {
        u64::try_from(it.int())
            .map_err(|_| fail("22023", "an offset or a length must be at least 0"))
    };
    let part = if let [_, offset, length] = &arguments[..] {
        Some([number(offset)?, number(length)?])
    } else {
        None
    };
    let json = files.reference(arguments.text(0), part)?.to_json();
    Ok(Jsonb::parse(&json).and_then(|it| it.to_text()).map_err(Error::from)?.into())
}
