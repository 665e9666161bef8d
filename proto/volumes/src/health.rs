//! A node's health, as the planners see it.

/// Whether a node's agent reports, and whether the node's pods may still run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Health {
    #[default]
    Healthy,
    /// The agent reports NotReady, and may still update the standby. A deleted Node counts as
    /// NotReady too.
    NotReady,
    /// The agent no longer reports. Its pods may still run.
    Silent,
    /// The node's Fence says `stopped`.
    Fenced,
}
