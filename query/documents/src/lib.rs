//! Documents: JSONPath, JSON Patch, JSON Schema and XPath.
#![forbid(unsafe_code)]
