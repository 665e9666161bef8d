//! Authentication, authorization and audit logging of requests: [`authentication`],
//! [`authorization`] and [`audit`].
//!
//! All three read a request as a [`request_info::RequestInfo`].

#![forbid(unsafe_code)]

pub mod audit;
pub mod authentication;
pub mod authorization;
pub mod expiring;
pub mod request_info;
