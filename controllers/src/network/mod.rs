//! The controllers of Services, their endpoints, Ingresses and Gateways, and what these share.

pub mod backends;
pub mod endpoints;
pub mod endpointslice;
pub mod endpointslicemirroring;
pub mod gateway;
pub mod servicelb;
pub mod slices;
