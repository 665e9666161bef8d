//! An empty crate in the place of `chrono-tz`.
//!
//! openraft's `display-more` depends on that crate and uses nothing of it. The real one generates
//! and compiles the whole database of time zones.

#![forbid(unsafe_code)]
