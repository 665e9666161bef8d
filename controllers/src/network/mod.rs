//! The controllers of Services, their endpoints, Ingresses and Gateways, and what these share.

pub mod backends;
pub mod customdns;
pub mod endpoints;
pub mod endpointslice;
pub mod endpointslicemirroring;
pub mod gateway;
pub mod servicecidr;
pub mod servicelb;
pub mod slices;
