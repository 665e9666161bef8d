//! Which addresses this machine holds on one link. Pure: claims and the time go in, and actions
//! come out.
//!
//! A holder keeps its address until a fitter machine wants it. When no claim has been heard for
//! [`DEAD`], the others take the address, the best ranked first. Of two holders, the worse one
//! gives it up when it hears the other.
//!
//! Only [proven](Heard) claims take part. A stranger's never take an address from a holder, and
//! never delay a failover. They only keep a machine from an address that its cluster has not had so
//! far: that of another cluster, or of a machine that is not upgraded yet.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_millis(250);
const DEAD: Duration = Duration::from_secs(1);
/// Before its first claim, a machine listens for that of a holder.
const LISTEN: Duration = Duration::from_millis(600);
/// Machines of the same fitness take a free address within this time, in the order of their ranks.
const SKEW: Duration = Duration::from_millis(150);
/// How long a machine that would take an address waits for the proof that a claim to it is fresh.
const PROOF: Duration = Duration::from_millis(100);
/// The address of another cluster stays that cluster's while it fails over or restarts.
const OTHER_CLUSTER: Duration = Duration::from_secs(15);
/// A new holder announces itself in so many periods. They outlast the address's lifetime on a
/// former holder that hangs.
const ANNOUNCEMENTS: u8 = 12;
/// And again after so many periods, for a neighbour that has missed them all.
const REMINDER_PERIODS: u32 = 40;

/// How well a machine can serve an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// It takes no address, and hands over one that it has.
    Unfit,
    /// It holds the address only while no fit machine wants it.
    Reluctant,
    Fit,
}

/// "I hold this address."
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    pub address: IpAddr,
    pub fitness: Fitness,
    /// Differs by machine and address, so that the addresses spread over the machines.
    pub rank: u64,
}

/// What is known of a claim's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Heard {
    /// A machine of this cluster has just sent it. Its incarnation compares so with this machine's.
    Proven(Ordering),
    /// A machine of this cluster has signed it, but it may be a recording.
    Unproven,
    /// A machine of an earlier release, or anybody else.
    Unsigned,
    /// It is signed with a certificate that does not count here.
    OtherCluster,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Actions {
    /// To take from the interface, if it has them.
    pub remove: Vec<IpAddr>,
    /// To broadcast for addresses that were given up. The winner may not have heard this holder,
    /// and must announce itself again.
    pub resignations: Vec<Claim>,
    /// To give to the interface, or to renew there, and then to broadcast.
    pub claims: Vec<Claim>,
    /// To announce by ARP or NDP.
    pub announce: Vec<IpAddr>,
}

enum Role {
    Backup {
        take_at: Instant,
        /// The rank of the last holder that was at least as fit as this machine.
        holder: Option<u64>,
    },
    Holder {
        announcements: u8,
        unfit_since: Option<Instant>,
    },
}

struct Candidate {
    own: Claim,
    role: Role,
    /// The interface may have the address, from this process or the one before it.
    may_be_set: bool,
    /// This machine's cluster is known to have held the address.
    is_established: bool,
    /// It has waited for a proof since the last proven claim.
    has_waited: bool,
}

impl Candidate {
    fn skew(&self) -> Duration {
        let by_rank = SKEW.mul_f64(1.0 - self.own.rank as f64 / u64::MAX as f64);
        if self.own.fitness == Fitness::Fit {
            by_rank
        } else {
            SKEW + by_rank
        }
    }

    fn stand_by(&mut self, until: Instant, holder: Option<u64>) {
        self.role = Role::Backup {
            take_at: until + self.skew(),
            holder,
        };
    }
}

pub struct Election {
    mac: [u8; 6],
    candidates: BTreeMap<IpAddr, Candidate>,
    /// For the next tick.
    pending: Actions,
    next_claims: Instant,
    periods: u32,
}

impl Election {
    pub fn new(mac: [u8; 6], now: Instant) -> Election {
        Election {
            mac,
            candidates: BTreeMap::new(),
            pending: Actions::default(),
            next_claims: now,
            periods: 0,
        }
    }

    /// The addresses for which this machine stands from now on.
    pub fn want(&mut self, wanted: &BTreeMap<IpAddr, Fitness>, now: Instant) {
        let unwanted = self
            .candidates
            .extract_if(.., |address, _| !wanted.contains_key(address));
        self.pending.remove.extend(
            unwanted
                .filter(|(_, candidate)| candidate.may_be_set)
                .map(|(address, _)| address),
        );
        for (&address, &fitness) in wanted {
            let candidate = self.candidates.entry(address).or_insert_with(|| {
                let mut hasher = DefaultHasher::new();
                (self.mac, address).hash(&mut hasher);
                let own = Claim {
                    address,
                    fitness,
                    rank: hasher.finish(),
                };
                let role = Role::Backup {
                    take_at: now,
                    holder: None,
                };
                let mut new = Candidate {
                    own,
                    role,
                    may_be_set: true,
                    is_established: false,
                    has_waited: false,
                };
                new.stand_by(now + LISTEN, None);
                new
            });
            if std::mem::replace(&mut candidate.own.fitness, fitness) == fitness {
                continue;
            }
            let skew = candidate.skew();
            match &mut candidate.role {
                Role::Backup { take_at, .. } => *take_at = (*take_at).max(now + skew),
                Role::Holder { unfit_since, .. } => {
                    *unfit_since = (fitness == Fitness::Unfit).then_some(now);
                    self.next_claims = self.next_claims.min(now);
                }
            }
        }
    }

    pub fn stands_for(&self, address: IpAddr) -> bool {
        self.candidates.contains_key(&address)
    }

    /// The interface has the address, as from the process before this one.
    pub fn establish(&mut self, address: IpAddr) {
        self.candidates
            .entry(address)
            .and_modify(|candidate| candidate.is_established = true);
    }

    pub fn hear(&mut self, claim: Claim, heard: Heard, now: Instant) {
        let Some(candidate) = self.candidates.get_mut(&claim.address) else {
            return;
        };
        let (own, skew) = (candidate.own, candidate.skew());
        match (heard, &mut candidate.role) {
            (Heard::Proven(Ordering::Equal), _) => self.compete(claim, now),
            (Heard::Proven(Ordering::Greater), _) => {
                self.compete(
                    Claim {
                        fitness: Fitness::Fit,
                        rank: u64::MAX,
                        ..claim
                    },
                    now,
                );
            }
            (Heard::Unproven, Role::Backup { take_at, .. }) if !candidate.has_waited => {
                // Only a claim that comes when the address is about to be taken uses the wait up.
                candidate.has_waited = *take_at < now + PROOF;
                *take_at = (*take_at).max(now + PROOF);
            }
            (Heard::Unproven, _) | (Heard::Proven(Ordering::Less), Role::Backup { .. }) => {}
            (Heard::Unsigned, Role::Holder { .. }) if own.fitness == Fitness::Unfit => {
                candidate.stand_by(now + DEAD, None);
                (candidate.may_be_set, candidate.is_established) = (false, false);
                self.pending.remove.push(claim.address);
            }
            // With the next period: at once, two holders that both stay would drive each other.
            (_, Role::Holder { announcements, .. }) => *announcements = ANNOUNCEMENTS,
            (_, Role::Backup { .. }) if candidate.is_established => {}
            (Heard::Unsigned, Role::Backup { take_at, holder })
                if claim.fitness == Fitness::Unfit =>
            {
                if holder.is_none_or(|holder| holder == claim.rank) {
                    *take_at = (*take_at).min(now + skew);
                }
            }
            (Heard::Unsigned, Role::Backup { .. }) => {
                candidate.stand_by(now + DEAD, Some(claim.rank))
            }
            (Heard::OtherCluster, Role::Backup { .. }) => {
                candidate.stand_by(now + OTHER_CLUSTER, Some(claim.rank))
            }
        }
    }

    fn compete(&mut self, claim: Claim, now: Instant) {
        let is_stalled = self.is_stalled(now);
        let Some(candidate) = self.candidates.get_mut(&claim.address) else {
            return;
        };
        if let (false, Role::Backup { take_at, holder }) =
            (candidate.is_established, &mut candidate.role)
        {
            // What strangers have said counts no more.
            (*take_at, *holder) = ((*take_at).min(now + DEAD + 2 * SKEW), None);
        }
        (candidate.is_established, candidate.has_waited) = (true, false);
        let (own, skew) = (candidate.own, candidate.skew());
        match &mut candidate.role {
            // A bridge may reflect a broadcast.
            _ if claim.rank == own.rank => {}
            Role::Holder { announcements, .. }
                if !is_stalled && (claim.fitness, claim.rank) < (own.fitness, own.rank) =>
            {
                // The other has announced itself to the neighbours.
                *announcements = ANNOUNCEMENTS;
                self.next_claims = self.next_claims.min(now);
            }
            Role::Backup { take_at, holder } if claim.fitness < own.fitness => {
                // Unless it is the last claim of a holder that has just been replaced.
                if holder.is_none_or(|holder| holder == claim.rank) {
                    *take_at = (*take_at).min(now + skew);
                }
            }
            role => {
                if matches!(role, Role::Holder { .. }) {
                    self.pending.resignations.push(Claim {
                        fitness: Fitness::Unfit,
                        ..own
                    });
                }
                candidate.stand_by(now + DEAD, Some(claim.rank));
                self.pending
                    .remove
                    .extend(std::mem::take(&mut candidate.may_be_set).then_some(claim.address));
            }
        }
    }

    /// This process has not run for so long that the others have taken it for dead.
    fn is_stalled(&self, now: Instant) -> bool {
        now > self.next_claims + DEAD
    }

    pub fn is_empty(&self) -> bool {
        self.candidates.is_empty()
    }

    pub fn held(&self) -> impl Iterator<Item = IpAddr> {
        let holders = self
            .candidates
            .values()
            .filter(|candidate| matches!(candidate.role, Role::Holder { .. }));
        holders.map(|candidate| candidate.own.address)
    }

    /// When [`Election::tick`] has something to do, unless something is heard before.
    pub fn next_tick(&self) -> Option<Instant> {
        let due = self
            .candidates
            .values()
            .filter_map(|candidate| match candidate.role {
                Role::Holder { .. } => Some(self.next_claims),
                Role::Backup { take_at, .. } => {
                    (candidate.own.fitness != Fitness::Unfit).then_some(take_at)
                }
            });
        due.min()
    }

    pub fn tick(&mut self, now: Instant) -> Actions {
        let is_stalled = self.is_stalled(now);
        let mut actions = std::mem::take(&mut self.pending);
        let mut is_due = now >= self.next_claims;
        for candidate in self.candidates.values_mut() {
            match candidate.role {
                Role::Holder { .. } if is_stalled => candidate.stand_by(now + LISTEN, None),
                Role::Holder {
                    unfit_since: Some(since),
                    ..
                } if now >= since + DEAD => {
                    candidate.stand_by(now, None);
                    candidate.may_be_set = false;
                    actions.remove.push(candidate.own.address);
                }
                Role::Backup { take_at, .. }
                    if now >= take_at && candidate.own.fitness != Fitness::Unfit =>
                {
                    candidate.role = Role::Holder {
                        announcements: ANNOUNCEMENTS,
                        unfit_since: None,
                    };
                    (candidate.may_be_set, candidate.is_established) = (true, true);
                    is_due = true;
                }
                _ => {}
            }
        }
        if !is_due {
            return actions;
        }
        (self.next_claims, self.periods) = (now + PERIOD, (self.periods + 1) % REMINDER_PERIODS);
        for candidate in self.candidates.values_mut() {
            let Role::Holder { announcements, .. } = &mut candidate.role else {
                continue;
            };
            actions.claims.push(candidate.own);
            // One that hands over must not draw the neighbours back.
            if (*announcements > 0 || self.periods == 0) && candidate.own.fitness != Fitness::Unfit
            {
                *announcements = announcements.saturating_sub(1);
                actions.announce.push(candidate.own.address);
            }
        }
        actions
    }
}

#[cfg(test)]
mod tests;
