//! The controllers of PersistentVolumes, their claims, attachments and snapshots.

pub mod attachdetach;
pub mod ephemeralvolume;
mod evictions;
#[cfg(test)]
mod fixtures;
pub mod localvolume;
mod origins;
pub mod persistentvolume;
pub mod storageprotection;
mod switch;
pub mod volumefailover;
pub mod volumemove;
pub mod volumeoperation;
pub mod volumesharing;
pub mod volumesnapshot;
mod writes;
