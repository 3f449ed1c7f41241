//! Schemas as categories: arrows, path equations and migrations.
#![forbid(unsafe_code)]
