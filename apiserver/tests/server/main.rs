//! The API server end to end, in this process, over a real store.

mod aggregation;
mod allocations;
mod apply;
mod conversion;
mod custom;
mod grpc;
mod harness;
mod kinds;
mod kubectl;
mod listener;
mod policies;
mod rbac;
mod rest;
mod versions;
mod webhooks;
mod workloads;
