//! The limits of the schema registry, each with its unit and derivation.

use pyralog_formats::limits::declare_limits;

declare_limits! {
    /// Returns all limits, in the order in which they are printed.
    pub fn limits();

    /// Maximum size of a schema's text. Handwritten schemas have a few KiB, and generated ones up to several hundred.
    pub const SCHEMA_BYTES_MAX: usize = 1 << 20, "bytes";

    /// Maximum size of a schema registry request body. It fits a schema with escaped quotes, plus its references.
    pub const SCHEMA_REQUEST_BYTES_MAX: usize = 3 * SCHEMA_BYTES_MAX, "bytes";

    /// Maximum number of versions per subject. Some compatibility levels compare a new version with every existing one.
    pub const SCHEMA_VERSIONS_MAX: usize = 1000, "versions";

    /// Maximum total size of the schemas of all subjects. Every node keeps them in memory.
    pub const REGISTRY_BYTES_MAX: usize = 256 << 20, "bytes";

    /// Maximum number of schemas that one schema references, directly or indirectly.
    pub const SCHEMA_REFERENCES_MAX: usize = 500, "schemas";

    /// Maximum nesting depth of types in a schema comparison. At this depth, the recursion for Avro and Protobuf fits in
    /// a 2 MiB stack with some margin.
    pub const SCHEMA_NESTING_MAX: usize = 500, "types";

    /// Maximum number of distinct `patternProperties` patterns that one comparison compiles. Real schemas have a few.
    pub const SCHEMA_PATTERNS_MAX: usize = 256, "patterns";

    /// Maximum size of a compiled pattern, and of its search cache. It fits patterns with hundreds of characters.
    pub const SCHEMA_PATTERN_BYTES_MAX: usize = 128 << 10, "bytes";

    /// Maximum number of type pairs examined when two schemas are compared. Examining that many takes a few tenths of a
    /// second.
    pub const SCHEMA_STEPS_MAX: usize = 1_000_000, "pairs";

    /// Maximum size of a decoded value, in addition to `DECODED_EXPANSION_MAX`. It fits the names of thousands of
    /// fields that are null.
    pub const DECODED_BASE_BYTES_MAX: usize = 1 << 20, "bytes";

    /// Maximum size of a decoded value per encoded byte. A null in Avro takes one byte, and its field name under 100.
    pub const DECODED_EXPANSION_MAX: usize = 256, "bytes";

    /// Maximum size of an encoded decimal. The widest decimals of databases have 76 digits, which take 32 bytes.
    pub const DECIMAL_BYTES_MAX: usize = 128, "bytes";
}
