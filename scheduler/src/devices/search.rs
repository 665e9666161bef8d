//! The search for devices that satisfy all requests of a pod at once: depth first, in the order of
//! requests, alternatives and offers, so that it finds the allocation that upstream finds.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use keelson_formats::quantity::Quantity;

use super::capacity;
use super::offers::{CounterId, Offer, Offers};
use super::request::{Alternative, Request};
use crate::cluster::{Devices, NodeInfo, PoolState, amount};

/// The most entries in an allocation's `results`.
const MAX_DEVICES_OF_CLAIM: usize = 32;
/// It bounds the depth of the recursion.
const MAX_DEVICES_OF_POD: usize = 256;
/// The most entries in a request's `firstAvailable`.
const MAX_ALTERNATIVES: usize = 8;
/// The part of an attempt's budget that one node may take, so that a hopeless node does not keep
/// the pod from the next.
const NODE_BUDGET: u64 = 1_000_000;

/// A device that an alternative selects.
pub struct Candidate<'a> {
    pub offer: Offer<'a>,
    /// How much of each capacity the request would consume, if the device is shared.
    pub share: Option<BTreeMap<&'a str, Quantity>>,
    counters: Vec<(CounterId<'a>, Quantity)>,
}

#[derive(Default)]
struct Candidates<'a> {
    devices: Vec<Rc<Candidate<'a>>>,
    /// A selector has failed on the device after these. As upstream, only a search that gets that
    /// far fails for it.
    error: Option<String>,
}

pub struct Pick<'a> {
    claim: usize,
    pub alternative: &'a Alternative,
    pub candidate: Rc<Candidate<'a>>,
}

pub struct Search<'a> {
    requests: Vec<&'a Request>,
    offers: Offers<'a>,
    /// The cached candidates, keyed by the indexes of the request and of its alternative.
    candidates: HashMap<(usize, usize), Rc<Candidates<'a>>>,
    picks: Vec<Pick<'a>>,
    budget: &'a AtomicU64,
    /// The search ends when the budget has fallen to this.
    floor: u64,
}

impl<'a> Search<'a> {
    /// The error says why the node will not do.
    pub fn run(
        requests: Vec<&'a Request>,
        devices: &'a Devices,
        node: &NodeInfo,
        budget: &'a AtomicU64,
    ) -> Result<Self, String> {
        let offers = if requests.is_empty() {
            Offers::default()
        } else {
            Offers::on(node, devices)
        };
        let floor = budget.load(Ordering::Relaxed).saturating_sub(NODE_BUDGET);
        let mut search = Search {
            requests,
            offers,
            candidates: HashMap::new(),
            picks: Vec::new(),
            budget,
            floor,
        };
        if search.satisfy(0)? {
            return Ok(search);
        }
        match search
            .offers
            .unusable_pools
            .iter()
            .any(|(_, state)| *state == PoolState::Invalid)
        {
            true => Err("invalid resource pools were encountered".to_owned()),
            false => Err("cannot allocate all claims".to_owned()),
        }
    }

    pub fn picks_of(&self, claim: usize) -> Vec<&Pick<'a>> {
        self.picks
            .iter()
            .filter(|pick| pick.claim == claim)
            .collect()
    }

    pub fn score(&self) -> i64 {
        let is_picked = |alternative: &Alternative| {
            self.picks
                .iter()
                .any(|pick| std::ptr::eq(pick.alternative, alternative))
        };
        let choices = self
            .requests
            .iter()
            .filter(|request| request.alternatives.len() > 1);
        let ranks = choices.filter_map(|request| request.alternatives.iter().position(is_picked));
        ranks
            .map(|rank| MAX_ALTERNATIVES.saturating_sub(rank) as i64)
            .sum()
    }

    /// Picks devices for the requests from `index` on. If there are none, the picks are as they
    /// were.
    fn satisfy(&mut self, index: usize) -> Result<bool, String> {
        let Some(&request) = self.requests.get(index) else {
            return Ok(true);
        };
        for (rank, alternative) in request.alternatives.iter().enumerate() {
            let candidates = self.candidates(index, rank)?;
            let count = alternative.count.unwrap_or(candidates.devices.len());
            let of_claim = self.picks_of(request.claim).len().saturating_add(count);
            if of_claim > MAX_DEVICES_OF_CLAIM
                && request.alternatives.len() == 1
                && of_claim == count
            {
                return Err(format!(
                    "claim {}: number of requested devices {count} exceeds the claim limit of {MAX_DEVICES_OF_CLAIM}",
                    request.claim_key
                ));
            }
            let is_possible = count > 0
                && of_claim <= MAX_DEVICES_OF_CLAIM
                && self.picks.len() + count <= MAX_DEVICES_OF_POD;
            if is_possible && self.pick(index, alternative, &candidates, 0, count)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` more of the candidates from `first` on, and then satisfies the later requests.
    fn pick(
        &mut self,
        index: usize,
        alternative: &'a Alternative,
        candidates: &Candidates<'a>,
        first: usize,
        count: usize,
    ) -> Result<bool, String> {
        if count == 0 {
            return self.satisfy(index + 1);
        }
        let claim = self.requests[index].claim;
        for position in first..(candidates.devices.len() + 1).saturating_sub(count) {
            self.spend(1 + self.picks.len() as u64)?;
            let pick = Pick {
                claim,
                alternative,
                candidate: candidates.devices[position].clone(),
            };
            if self.is_free(&pick)
                && self.meets_constraints(&pick)
                && self.has_capacity(&pick)
                && self.has_counters(&pick)
            {
                self.picks.push(pick);
                if self.pick(index, alternative, candidates, position + 1, count - 1)? {
                    return Ok(true);
                }
                self.picks.pop();
            }
        }
        candidates.error.clone().map_or(Ok(false), Err)
    }

    fn candidates(&mut self, index: usize, rank: usize) -> Result<Rc<Candidates<'a>>, String> {
        if let Some(known) = self.candidates.get(&(index, rank)) {
            return Ok(known.clone());
        }
        let request = self.requests[index];
        let alternative = &request.alternatives[rank];
        let wants_all = alternative.count.is_none();
        if let Some((pool, state)) = self.offers.unusable_pools.first().filter(|_| wants_all) {
            let state = if *state == PoolState::Invalid {
                "invalid"
            } else {
                "being updated"
            };
            let (claim, name) = (&request.claim_key, &alternative.name);
            return Err(format!(
                "claim {claim}, request {name}: asks for all devices, but resource pool {pool} is currently {state}"
            ));
        }
        let mut found = Candidates::default();
        // A request for all devices must also see those that it cannot have.
        for offer in self
            .offers
            .devices
            .iter()
            .filter(|offer| wants_all || is_open(**offer, alternative))
        {
            self.spend(1)?;
            match self.select(*offer, alternative) {
                Ok(candidate) => found.devices.extend(candidate.map(Rc::new)),
                Err(error) if wants_all => return Err(error),
                Err(error) => {
                    found.error = Some(error);
                    break;
                }
            }
        }
        Ok(self
            .candidates
            .entry((index, rank))
            .or_insert(Rc::new(found))
            .clone())
    }

    fn select(
        &self,
        offer: Offer<'a>,
        alternative: &Alternative,
    ) -> Result<Option<Candidate<'a>>, String> {
        for (name, selector) in &alternative.selectors {
            let failed =
                |error: &dyn std::fmt::Display| format!("{name}: CEL runtime error: {error}");
            let (selected, cost) = selector.matches(
                offer
                    .slice
                    .for_selectors(offer.index)
                    .as_ref()
                    .map_err(|error| failed(error))?,
            );
            self.spend(cost)?;
            if !selected.map_err(|error| failed(&error))? {
                return Ok(None);
            }
        }
        Ok(
            capacity::consumed(offer.device(), &alternative.capacity).map(|consumed| Candidate {
                offer,
                share: (offer.is_shareable() && !alternative.has_admin_access).then_some(consumed),
                counters: offer.counters().collect(),
            }),
        )
    }

    fn spend(&self, steps: u64) -> Result<(), String> {
        let left = self.budget.load(Ordering::Relaxed).saturating_sub(steps);
        self.budget.store(left, Ordering::Relaxed);
        if left > self.floor {
            Ok(())
        } else {
            Err("timed out trying to allocate devices".to_owned())
        }
    }

    fn picks_of_device(&self, offer: Offer<'a>) -> impl Iterator<Item = &Pick<'a>> {
        self.picks
            .iter()
            .filter(move |other| other.candidate.offer.is_same(offer))
    }

    fn is_free(&self, pick: &Pick<'a>) -> bool {
        let offer = pick.candidate.offer;
        let can_coexist = |other: &Pick<'_>| {
            let is_admin = pick.alternative.has_admin_access || other.alternative.has_admin_access;
            offer.is_shareable() || (is_admin && other.claim != pick.claim)
        };
        is_open(offer, pick.alternative) && self.picks_of_device(offer).all(can_coexist)
    }

    fn meets_constraints(&self, pick: &Pick<'a>) -> bool {
        pick.alternative
            .constraints
            .iter()
            .all(|(index, constraint)| {
                let Some(value) = pick.candidate.offer.attribute(&constraint.attribute) else {
                    return false;
                };
                let is_bound = |other: &&Pick<'_>| {
                    other.claim == pick.claim && other.alternative.constraints.contains_key(index)
                };
                let mut values = self
                    .picks
                    .iter()
                    .filter(is_bound)
                    .map(|other| other.candidate.offer.attribute(&constraint.attribute));
                values.all(|other| (other == Some(value)) != constraint.is_distinct)
            })
    }

    fn has_capacity(&self, pick: &Pick<'a>) -> bool {
        let (offer, Some(share)) = (pick.candidate.offer, &pick.candidate.share) else {
            return true;
        };
        offer
            .device()
            .capacity
            .iter()
            .flatten()
            .all(|(name, capacity)| {
                let shares = self
                    .picks_of_device(offer)
                    .filter_map(|other| other.candidate.share.as_ref())
                    .chain([share]);
                let used = offer
                    .usage
                    .and_then(|usage| usage.consumed.get(name))
                    .copied()
                    .unwrap_or_default();
                shares
                    .filter_map(|share| share.get(name.as_str()))
                    .fold(used, |sum, one| sum + *one)
                    <= amount(&capacity.value)
            })
    }

    fn has_counters(&self, pick: &Pick<'a>) -> bool {
        if pick.candidate.counters.is_empty() {
            return true;
        }
        // A device consumes its counters once, however many claims share it.
        let mut opened: Vec<&Candidate<'_>> = Vec::new();
        for one in self
            .picks
            .iter()
            .chain([pick])
            .filter(|one| !one.alternative.has_admin_access)
        {
            let offer = one.candidate.offer;
            if offer.usage.is_none() && !opened.iter().any(|known| known.offer.is_same(offer)) {
                opened.push(&one.candidate);
            }
        }
        pick.candidate.counters.iter().all(|(id, _)| {
            let consumed = opened
                .iter()
                .flat_map(|one| &one.counters)
                .filter(|(other, _)| other == id);
            let consumed = consumed.fold(Quantity::ZERO, |sum, (_, amount)| sum + *amount);
            consumed.is_zero()
                || self
                    .offers
                    .counters
                    .get(id)
                    .is_some_and(|left| consumed <= *left)
        })
    }
}

fn is_open(offer: Offer<'_>, alternative: &Alternative) -> bool {
    (alternative.has_admin_access || !offer.is_taken()) && alternative.tolerates(offer)
}
