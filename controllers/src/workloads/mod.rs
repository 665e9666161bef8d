//! The controllers that run pods, scale them and limit their disruption, and what these share.

pub mod claims;
pub mod configrollout;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod devicetaints;
pub mod disruption;
pub mod horizontalpodautoscaler;
pub mod job;
pub mod owners;
pub mod podcontrol;
pub mod replicaset;
pub mod replicationcontroller;
pub mod resourceclaim;
pub mod revisions;
pub mod scaled;
pub mod scales;
pub mod statefulset;
pub mod template;
pub mod ttlafterfinished;
