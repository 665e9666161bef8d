//! Standby copies of sized volumes: the contract, and all decisions as pure functions. Internal: nothing here is promised to other programs.
//!
//! A volume's own node is its *primary*. The volumes that pods tie together are a *group*, and the first by name is its *leader*. The
//! state is in annotations of the PersistentVolumes, and each write to one is conditional on its resourceVersion.
//!
//! # Updates
//!
//! 1. A claim has [`REQUEST`]. The scheduler gives each member of the group the same [`Pair`], which names the standby.
//! 2. The primary connects ([`primary::duty`]). The standby reads the volumes from the API server ([`replica::authorize`]), locks its
//!    copies for the length of the session, and compares generations ([`replica::accepts`]).
//! 3. The standby reads its CLOCK_BOOTTIME, and *then* lets the primary take a snapshot of the group and send what has changed.
//! 4. The standby commits the changes and a [`replica::Record`] for all members in one step. Its copies now have all that was written
//!    before that reading, which it remembers as a [`replica::Proof`]. If nothing has changed, only the proof is new. Step 3 follows.
//!
//! # A move to the standby
//!
//! It is a [move](keelson_objects::storage::moves) whose last pass is one more update. That puts the new generation into the records.
//! The primary then gives up its images, and the controller exchanges the two nodes ([`Volume::switched`]).
//!
//! # A failover
//!
//! 1. The controller ([`controller::next_step`]) or the command ([`controller::mark`]) puts a [`Failover`] on the leader, and the
//!    controller copies it to the others. A marked volume is given to no pod ([`primary::may_mount`]), and its pair stays as it is.
//! 2. When all are marked, the controller reads the pods and the node from the API server. If the primary is still down and has no
//!    pod with one of the volumes, all writes have ended, and the leader gets [`Stage::Stopped`].
//! 3. The standby sees that, ends the session, and reads its clock: the age of its proofs bounds the loss ([`replica::verdict`]). It
//!    seals the records with the new generation, after which it refuses the old primary, and only then reports.
//! 4. The leader gets [`Stage::Committed`]. Before this write the failover can be [`Abandoned`], which voids the seal.
//! 5. The controller points the members to the standby, the leader last. The standby's copies become the volumes
//!    ([`replica::may_activate`]), and the old primary is named as the standby.
//! 6. The controller creates a VolumeSnapshot for each volume, whose content has [`SetAside`]. When the old primary returns, its image
//!    becomes that snapshot ([`primary::must_set_aside`]). Until then it accepts no update.
//!
//! # Assumptions
//!
//! A cache of volumes may be stale, but shows them all as of one revision. A pod that is gone from the API has stopped, or can no
//! longer be reached. The standby's clock keeps running, and is at most a tenth slow. Wall clocks are shown, and never compared.

#![doc(hidden)]
#![forbid(unsafe_code)]

pub mod controller;
mod policy;
pub mod primary;
pub mod replica;
mod state;
mod summary;
#[cfg(test)]
mod tests;

pub use policy::{MAX_DATA_LOSS, REQUEST, is_requested, max_data_loss};
pub use state::*;
pub use summary::Summary;
