//! The requests and errors of the registry's REST API, independent of any HTTP library.

use std::collections::BTreeMap;

use pyralog_wire::rights::Permission;
use serde_json::Value;

/// A parsed schema registry request.
#[derive(Debug)]
pub struct RegistryRequest {
    /// The HTTP method, in upper case.
    pub method: String,
    /// The decoded segments of the path.
    pub path: Vec<String>,
    /// The query parameters.
    pub options: BTreeMap<String, String>,
    /// The JSON body, or `null` if the request has none.
    pub body: Value,
}

/// The error response to a schema registry request.
#[derive(Debug)]
pub struct RegistryError {
    /// The HTTP status.
    pub status: u16,
    /// The registry error code, which usually starts with the HTTP status.
    pub code: u32,
    /// The message for the user.
    pub message: String,
}

impl RegistryError {
    /// Creates an error from its fields.
    #[must_use]
    pub fn new(status: u16, code: u32, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    pub(crate) fn unprocessable(code: u32, message: impl Into<String>) -> Self {
        Self::new(422, code, message)
    }
}

impl RegistryRequest {
    /// Returns the permission that the request requires and the subject it applies to, or `*` if the request names no
    /// subject.
    #[must_use]
    pub fn required_permission(&self) -> (Permission, &str) {
        let path: Vec<&str> = self.path.iter().map(String::as_str).collect();
        let permission = match (self.method.as_str(), &*path) {
            ("GET", _) | ("POST", ["subjects", _] | ["compatibility", ..]) => Permission::Read,
            ("POST", ["subjects", _, "versions"]) => Permission::Write,
            _ => Permission::Manage,
        };
        match *path {
            ["subjects" | "config" | "mode", subject, ..]
            | ["compatibility", "subjects", subject, ..] => (permission, subject),
            _ => (permission, "*"),
        }
    }

    /// Returns whether the query parameter `option` is `true`.
    #[must_use]
    pub fn is_option_set(&self, option: &str) -> bool {
        self.options.get(option).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}
