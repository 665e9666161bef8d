//! What the commands see to on this machine: the health and logs of its processes, its slots, its
//! files, and the kubeconfig of its user.

pub mod deadline;
pub mod health;
pub mod integrity;
pub mod logs;
pub mod offline_cache;
pub mod permissions;
pub mod person;
pub mod sized;
