//! The object model of Kubernetes as Keelson speaks it: what a name, a quantity, a selector, a
//! patch and an error are.
//!
//! Objects themselves are `serde_json::Value` where they must survive untouched (the API server)
//! and k8s-openapi's types where a component acts on them. Everything here is pure: no I/O, no
//! clocks except [`time::now`].

#![forbid(unsafe_code)]

pub mod cloud;
pub mod cron;
pub mod fencing;
pub mod field;
pub mod field_set;
pub mod int_or_string;
pub mod keys;
pub mod meta;
pub mod names;
pub mod network_policy;
pub mod pod;
pub mod selector;
pub mod status;
pub mod surge;
pub mod time;
pub mod value;
pub mod versions;
pub mod virtual_ips;
