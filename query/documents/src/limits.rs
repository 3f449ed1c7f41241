//! The limits on documents, paths and schemas.

/// The size of a document or of a function's result, so that either fits in one record.
pub const DOCUMENT_BYTES_MAX: usize = 4_000_000;
/// The nesting of arrays, objects or XML elements. It is the same as in `MySQL` and `MongoDB`.
pub const DOCUMENT_DEPTH_MAX: usize = 100;
/// The length of a path, which bounds the recursion over a chain of operators.
pub const PATH_BYTES_MAX: usize = 4096;
/// The nesting of brackets and parentheses in a path. The `JSONPath` parser backtracks at each level.
pub const PATH_DEPTH_MAX: usize = 10;
/// The estimated number of nodes that a `JSONPath` query visits: four times those of the largest document.
pub const PATH_NODES_MAX: usize = 4 * DOCUMENT_BYTES_MAX / 2;
/// The nodes that an `XPath` evaluation may visit: four times the elements of the largest document, at 4 bytes each.
pub const XPATH_WORK_MAX: usize = 4 * DOCUMENT_BYTES_MAX / 4;
/// The bytes that one patch may copy or move: two documents of the largest size.
pub const PATCH_BYTES_MAX: usize = 2 * DOCUMENT_BYTES_MAX;
/// The estimated recursion depth of a schema validation. It leaves 16 KiB of stack for each level.
pub const SCHEMA_RECURSION_MAX: usize = STACK_BYTES / (16 << 10);
/// The subschemas that a validation may enter, in addition to two for each byte of the document. Each can add an error of 200 bytes.
pub const SCHEMA_STEPS_MAX: usize = 2_000_000;
/// The attributes of an XML element, including namespace declarations. The parser compares each with all others.
pub const XML_ATTRIBUTES_MAX: usize = 1000;
/// The different numbers in a document that a schema would misjudge as doubles. `multipleOf` does so for one in six amounts.
pub const SCHEMA_EXCEPTIONS_MAX: usize = 10_000;
/// The stack on which a batch is evaluated. It is address space: only the pages in use take memory.
pub const STACK_BYTES: usize = 256 << 20;
/// The digits before the point of a number in `jsonb`, as in `PostgreSQL`'s `numeric`.
pub const NUMBER_DIGITS_MAX: usize = 131_072;
/// The digits after the point of such a number.
pub const NUMBER_SCALE_MAX: usize = 16_383;
