//! Virtual IPs: addresses that one machine of a link holds at a time, and that move when it dies,
//! hangs or is cut off.
//!
//! The machines elect each address's holder among themselves, much as VRRP does (RFC 5798), and
//! need neither the store nor the API for it. The holder broadcasts a claim four times a second,
//! and the others are silent. Claims are Ethernet frames of their own type: a host firewall cannot
//! drop them, which would make two holders, and a pod cannot send them, because they are not
//! routed. They are signed with the machine's certificate, and a later incarnation of the cluster
//! takes the address from an earlier one.
//!
//! The holder gives the address to its interface with a lifetime of two seconds and renews it, so
//! the kernel takes it from a process that hangs or was killed.

mod credentials;
mod election;
mod frames;
mod link;
mod signed;
mod speaker;

pub use election::Fitness;
pub use link::check;
pub use speaker::{Speaker, Wanted};
