//! What the statements of a quorum prove about a lease.

use std::collections::BTreeMap;
use std::time::Duration;

use keelson_grpc::promises::{Membership, Silence, Statement};

use crate::membership::reached;
use crate::{EXPIRY, LEASE, LeaseId};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The node may hold the lease.
    Current,
    /// The node has not renewed the lease in time, but still could.
    Lapsed,
    /// A quorum has stopped promising this lease, for good.
    Revoked,
    /// The lease is revoked, and the last promises of the revoking quorum have run out.
    Expired,
}

pub struct Survey<'a> {
    pub membership: &'a Membership,
    statements: BTreeMap<u64, &'a Statement>,
}

impl<'a> Survey<'a> {
    /// Returns `None` unless a quorum of the latest membership has made statements under that
    /// membership.
    pub fn of(all: &'a [Statement]) -> Option<Survey<'a>> {
        let membership = all
            .iter()
            .filter_map(|it| it.membership.as_ref())
            .max_by_key(|it| it.index)?;
        let agreeing = all
            .iter()
            .filter(|it| it.membership.as_ref() == Some(membership));
        let survey = Survey {
            membership,
            statements: agreeing.map(|it| (it.voter, it)).collect(),
        };
        survey.reached(|_| Some(())).map(|()| survey)
    }

    fn reached<T: Ord>(&self, value: impl Fn(&Statement) -> Option<T>) -> Option<T> {
        reached(self.membership, |voter| value(self.statements.get(&voter)?))
    }

    /// Returns the node's latest lease.
    pub fn lease(&self, node: &str) -> Option<LeaseId> {
        let epoch = self
            .statements
            .values()
            .filter_map(|it| Some(it.nodes.get(node)?.epoch))
            .max()?;
        Some(LeaseId {
            cluster: self.membership.cluster_id,
            epoch,
        })
    }

    pub fn standing(&self, node: &str, id: LeaseId) -> Option<Standing> {
        let revoked = |millis| {
            if Duration::from_millis(millis) >= EXPIRY {
                Standing::Expired
            } else {
                Standing::Revoked
            }
        };
        self.reached(|statement| {
            // The cluster from before a restore or a recovery had ended when this one began.
            if id.cluster != self.membership.cluster_id {
                return Some(revoked(statement.steady_millis));
            }
            Some(match *statement.nodes.get(node)? {
                Silence {
                    epoch,
                    earlier_millis,
                    ..
                } if epoch > id.epoch => revoked(earlier_millis),
                Silence { millis, .. } if Duration::from_millis(millis) >= LEASE => {
                    Standing::Lapsed
                }
                _ => Standing::Current,
            })
        })
    }
}
