//! Full-text and nearest-neighbor indexes over immutable sets of rows.
