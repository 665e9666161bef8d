//! Objects that every cluster has, as data. Their kinds' rules protect them, and requests are
//! served by them before they are stored.

pub mod flow_control;
pub mod priority_classes;
