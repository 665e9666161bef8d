//! The admission plugins that flags turn on and configure, and the published vulnerabilities of
//! admission.

mod annotations;
mod optional;
mod vulnerabilities;
