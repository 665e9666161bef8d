//! Raft, by openraft, and everything that knows of openraft.
//!
//! The rest of the store speaks to [`Consensus`]: propose a command, ask for a read index, change
//! the members. openraft stays behind this interface.

mod byte_budget;
mod codec;
mod consensus;
mod erasure;
mod following;
mod gate;
mod heartbeats;
pub(crate) mod leases;
mod log;
mod log_writer;
mod lone_writes;
mod machine;
mod members;
mod network;
pub(crate) mod off_thread;
mod peer_service;
mod proposer;
mod renewals;
mod snapshot;
mod snapshot_receiver;
mod snapshot_sender;
mod types;
mod voters;

#[cfg(test)]
use crate::simulation::watch;
/// The watch channel. tokio's wakes its receivers in random order, so the simulation uses one that
/// wakes them in order of arrival.
#[cfg(not(test))]
use tokio::sync::watch;
pub use types::PeerChannel;

#[cfg(test)]
pub use codec::{entry_to_wire, vote_to_wire};
pub use consensus::{Consensus, Settings};
pub use log::Log;
#[cfg(test)]
pub use log_writer::LogWriter;
pub use machine::Machine;
#[cfg(test)]
pub use network::Connect;
pub use network::{Dialer, MAX_PEER_MESSAGE, PeerTls};
pub use peer_service::PeerService;
pub use renewals::skip_revisions;
pub use snapshot::{FORMAT as SNAPSHOT_FORMAT, Pinned};
pub use snapshot_sender::chunks as snapshot_chunks;
#[cfg(test)]
pub use types::Payload;
pub use types::Peer;
