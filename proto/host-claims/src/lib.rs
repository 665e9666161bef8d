//! Decides which object gets a host, an address or a port that several objects want.
//!
//! Each thing that an object asks for is a claim with a [name](names). The API server
//! [records](record) when each claim was made, and [`decide`] picks one of the claims to the same
//! thing. The node proxy, the gateway, the address pools and ACME all ask it, so they agree, and
//! the age of an object gives an edit of it no advantage.
//!
//! The API server rejects no claim, as upstream. With the dates in the objects, every node decides
//! alike without a controller, and a restore keeps them.
#![forbid(unsafe_code)]

pub mod annotations;
pub mod names;
pub mod ranges;
pub mod record;
pub mod reservations;
pub mod service;

pub use record::{Record, Since};

/// While the gateway does not serve an Ingress as it is written, the `error` of the ports in its
/// status is this and the reason of the event that says more.
pub const INGRESS_ERROR: &str = "keelson.dev/";

/// What speaks for a claim beside its date, the strongest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// An administrator has reserved it for the claimant, or the API server has allocated it.
    Reserved,
    /// The claimant is known to have it now.
    Served,
    /// The owner lets the claimant use it now.
    Guest,
    /// It is from before claims were recorded, and of a sort that was served then.
    Inherited,
    Asked,
}

/// The lower one goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub standing: Standing,
    pub since: Since,
}

impl Rank {
    pub fn asked(since: Since) -> Rank {
        Rank {
            standing: Standing::Asked,
            since,
        }
    }

    /// For a claim that a release without records would have served: it goes on being served.
    pub fn inheritable(since: Since) -> Rank {
        Rank {
            standing: if since.is_recorded() {
                Standing::Asked
            } else {
                Standing::Inherited
            },
            since,
        }
    }

    /// With this standing, if the condition holds and its own is no better.
    pub fn raised(self, standing: Standing, condition: bool) -> Rank {
        Rank {
            standing: if condition {
                standing.min(self.standing)
            } else {
                self.standing
            },
            ..self
        }
    }
}

/// All claimants, in the order in which they get what they ask for. That of the input plays no
/// part.
pub fn queue<Claimant: Ord>(claims: impl IntoIterator<Item = (Rank, Claimant)>) -> Vec<Claimant> {
    let mut claims: Vec<_> = claims.into_iter().collect();
    claims.sort_unstable();
    claims.into_iter().map(|(_, claimant)| claimant).collect()
}

/// The claimant that gets a thing which only one can have: the first of the [`queue`].
pub fn decide<Claimant: Ord>(
    claims: impl IntoIterator<Item = (Rank, Claimant)>,
) -> Option<Claimant> {
    claims.into_iter().min().map(|(_, claimant)| claimant)
}
