//! The controllers that keep the cluster itself in order: its nodes, its namespaces, and what has
//! lost its owner.

pub mod fencing;
pub mod garbage;
pub mod namespace;
pub mod nodeipam;
pub mod nodelifecycle;
pub mod podgc;
pub mod rootca;
pub mod serviceaccount;
pub mod storageversionmigration;
