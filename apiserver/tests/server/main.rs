//! The API server end to end, in this process, over a real store.

mod admission;
mod aggregation;
mod allocations;
mod apply;
mod conversion;
mod credentials;
mod custom;
mod details;
mod grpc;
mod harness;
mod kinds;
mod kubectl;
mod listener;
mod policies;
mod rbac;
mod released;
mod rest;
mod stored_kinds;
mod versions;
mod webhooks;
mod workloads;
