//! The scenarios, which test each feature on a cluster of real processes and containers, and the
//! suite that runs all tests.

pub mod scenarios;
pub mod suite;
