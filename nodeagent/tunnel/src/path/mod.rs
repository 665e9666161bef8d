//! Chooses the path to one peer from the replies to probes. It does no I/O, and counts time in
//! rounds.
//!
//! A direct path that works is kept. Relays are probed only while there is none, and one is taken
//! only after the peer has replied through it: the kernel's WireGuard goes on while the peer's
//! tunnel process is down, and would be lost on a relay.

mod mtu;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use keelson_mesh::{MAX_MTU, PORT, Via};

use mtu::Mtu;

/// A path is given up after this many rounds without a reply.
const MAX_SILENT_ROUNDS: u32 = 4;
/// A path that has missed a reply gets this many probes in a round, so that loss does not end it.
const RETRIES: usize = 3;
/// A path that is not in use is probed once in this many rounds.
const IDLE_ROUNDS: u64 = 5;

struct Candidate {
    token: u64,
    /// The number of rounds in which the candidate was probed since its last reply.
    silent: u32,
    has_replied: bool,
}

impl Candidate {
    fn works(&self) -> bool {
        self.has_replied && self.silent <= MAX_SILENT_ROUNDS
    }
}

pub struct Request {
    pub via: Via,
    pub token: u64,
    pub size: u32,
}

#[derive(Default)]
pub struct Path {
    candidates: BTreeMap<Via, Candidate>,
    /// The last direct endpoint that WireGuard had for the peer. It is the only source of the
    /// public port of a peer behind NAT.
    pub learned: Option<SocketAddr>,
    chosen: Option<Via>,
    /// The addresses at which the peer has replied.
    pub proven: BTreeSet<IpAddr>,
    mtu: Mtu,
    round: u64,
}

impl Path {
    pub fn chosen(&self) -> Option<&Via> {
        self.chosen.as_ref()
    }

    pub fn mtu(&self) -> u32 {
        if matches!(self.chosen, Some(Via::Direct(_))) {
            self.mtu.size
        } else {
            MAX_MTU
        }
    }

    /// Returns true if WireGuard has to leave this endpoint, because it is silent and another path
    /// works. A newly learned endpoint gets time to reply.
    pub fn should_leave(&self, endpoint: SocketAddr) -> bool {
        let candidate = self.candidates.get(&Via::Direct(endpoint));
        self.chosen.is_some()
            && candidate.is_some_and(|candidate| candidate.silent > MAX_SILENT_ROUNDS)
    }

    /// Returns the probes to send. The peer has announced `endpoints`, and this node is connected
    /// to `relays`.
    pub fn next_round(
        &mut self,
        endpoints: &[IpAddr],
        relays: impl Iterator<Item = String>,
    ) -> Vec<Request> {
        let in_use = self
            .chosen
            .as_ref()
            .and_then(|via| self.candidates.get(via));
        let is_in_doubt = in_use.is_none_or(|candidate| candidate.silent > 1);
        let needs_relay = is_in_doubt || matches!(self.chosen, Some(Via::Relay(_)));
        let direct = endpoints
            .iter()
            .map(|ip| SocketAddr::new(*ip, PORT))
            .chain(self.learned)
            .map(Via::Direct);
        let wanted =
            BTreeSet::from_iter(direct.chain(relays.take_while(|_| needs_relay).map(Via::Relay)));
        self.candidates.retain(|via, _| wanted.contains(via));
        self.proven.retain(|address| endpoints.contains(address));
        self.round += 1;

        let mut requests = Vec::new();
        for via in wanted {
            let new = || Candidate {
                token: rand::random(),
                silent: 0,
                has_replied: false,
            };
            let (is_chosen, candidate) = (
                self.chosen.as_ref() == Some(&via),
                self.candidates.entry(via.clone()).or_insert_with(new),
            );
            let count = match candidate.silent {
                1..=MAX_SILENT_ROUNDS => RETRIES,
                0 if !candidate.has_replied => 1,
                _ if is_chosen || is_in_doubt || self.round.is_multiple_of(IDLE_ROUNDS) => 1,
                _ => continue,
            };
            candidate.silent = candidate.silent.saturating_add(1);
            let mut sizes = vec![0; count];
            if is_chosen && matches!(via, Via::Direct(_)) {
                sizes.extend(self.mtu.next_round());
            }
            requests.extend(sizes.into_iter().map(|size| Request {
                via: via.clone(),
                token: candidate.token,
                size,
            }));
        }
        self.choose();
        requests
    }

    /// Records the reply to a probe. Returns true if it came by a path that did not work before.
    pub fn has_replied(&mut self, token: u64, size: u32) -> bool {
        let Some((via, candidate)) = self.candidates.iter_mut().find(|(_, it)| it.token == token)
        else {
            return false;
        };
        let is_new = !candidate.works();
        (candidate.silent, candidate.has_replied) = (0, true);
        if let Via::Direct(endpoint) = via {
            self.proven.insert(endpoint.ip());
        }
        if self.chosen.as_ref() == Some(via) {
            self.mtu.has_passed(size);
        }
        self.choose();
        is_new
    }

    /// Chooses among the paths that work: the endpoint that WireGuard uses, then any direct path,
    /// and among equals the present path.
    fn choose(&mut self) {
        let learned = self.learned.map(Via::Direct);
        let rank = |via: &&Via| {
            (
                learned.as_ref() == Some(via),
                matches!(via, Via::Direct(_)),
                self.chosen.as_ref() == Some(via),
            )
        };
        let best = self
            .candidates
            .iter()
            .filter(|(_, it)| it.works())
            .map(|(via, _)| via)
            .max_by_key(rank)
            .cloned();
        if best != self.chosen {
            self.chosen = best;
            self.mtu.search_again();
        }
    }
}
