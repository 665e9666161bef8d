//! Supervision: what fails is made anew, and the messages that it had not begun are not lost.
//!
//! An [`Actor`] runs as an actix actor on one of the process' arbiters. Its supervisor holds the
//! factory and the inbox, and hands over one message at a time. An actor that panics, returns an
//! error, or does not finish a message within [`Spec::stuck_after`] is dropped and made anew by the
//! factory after a back-off; the message that it was at is dropped with it (it may be what killed
//! it), all other messages wait. Past the restart limit the failure escalates.
//!
//! actix's own Supervisor restarts an actor that stopped, but not one that panicked: its mailbox
//! stays closed while the process lives on. Hence this layer.
//!
//! An actor that waits for events of its own instead of messages runs under
//! [`supervised!`](crate::supervised).

mod actor;
mod arbiters;
mod counters;
mod erased;
pub(crate) mod faults;
mod inbox;
mod loops;
mod spec;
mod supervisor;
pub mod vital;

pub use actor::Actor;
pub use arbiters::Arbiters;
pub use counters::{ACTORS_FILE, ActorStatus, read_actors, report_to};
pub use inbox::{Inbox, Rejected};
pub use loops::{LoopSupervisor, caught};
pub use spec::{Escalation, Spec};
pub use supervisor::supervise;
