//! Decides which namespace owns each host and each wildcard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keelson_host_claims::reservations::Reservations;
use keelson_host_claims::{Rank, Since, Standing, decide};

use super::claim::{Claim, Use};
use super::{Owners, Plan};
use crate::hosts::{ByPattern, Pattern};
use crate::meta::{Kind, includes};
use crate::table::Owner;

/// The namespace that holds a set of names, and with it all smaller sets that had no holder before.
#[derive(Clone)]
struct Holder<'a> {
    namespace: &'a Arc<str>,
    rank: Rank,
    /// The lists of namespaces with which it shares them.
    shares: Vec<&'a [String]>,
    /// Any namespace may have names under it.
    is_open: bool,
    /// When the first of its Ingresses claimed them.
    by_ingress: Option<Since>,
}

/// The reservation and the claims that compete for one set of names.
#[derive(Default)]
struct Wanted<'a> {
    reservation: Option<&'a Arc<str>>,
    claims: Vec<&'a Claim<'a>>,
}

pub(super) struct Ownership<'a> {
    reserved: ByPattern<&'a Arc<str>>,
    holders: ByPattern<Holder<'a>>,
    pub names: Arc<ByPattern<Owner>>,
}

/// A route claims for the namespace of its Gateway, unless the host is reserved for its own.
fn claimant<'a>(claim: &Claim<'a>, reserved_for: Option<&Arc<str>>) -> &'a Arc<str> {
    let own = &claim.origin.key.namespace;
    if reserved_for == Some(own) {
        own
    } else {
        claim.namespace
    }
}

impl<'a> Ownership<'a> {
    pub fn decide(
        claims: &'a [Claim<'a>],
        before: &Owners,
        reservations: &'a Reservations,
        plan: &mut Plan,
    ) -> Self {
        // The patterns are sorted by the length of their names, so that a set is decided before the
        // sets that it contains.
        let mut wanted: BTreeMap<(usize, Pattern<'a>), Wanted<'a>> = BTreeMap::new();
        let (mut reserved, mut holders, mut names) = (
            ByPattern::default(),
            ByPattern::default(),
            ByPattern::default(),
        );
        for (host, namespace) in reservations.iter() {
            for pattern in Pattern::all_of(host, true) {
                reserved.insert(pattern, namespace);
                wanted
                    .entry((pattern.name.len(), pattern))
                    .or_default()
                    .reservation = Some(namespace);
            }
        }
        for claim in claims.iter().filter(|claim| claim.is_exclusive()) {
            for pattern in Pattern::all_of(&claim.host, claim.origin.kind != Kind::Ingress) {
                wanted
                    .entry((pattern.name.len(), pattern))
                    .or_default()
                    .claims
                    .push(claim);
            }
        }
        for (
            (_, pattern),
            Wanted {
                reservation,
                claims,
            },
        ) in wanted
        {
            let (key, reserved_for) = (pattern.to_string(), reserved.find(pattern).copied());
            let by_administrator = reservation.map(|namespace| {
                let rank = Rank {
                    standing: Standing::Reserved,
                    since: Default::default(),
                };
                Holder {
                    namespace,
                    rank,
                    shares: Vec::new(),
                    is_open: false,
                    by_ingress: None,
                }
            });
            let cover = by_administrator.or_else(|| holders.find(pattern).cloned());
            let claims: Vec<_> = claims
                .into_iter()
                .map(|claim| (claimant(claim, reserved_for), claim))
                .collect();
            let key_of_guests = format!("guests {key}");
            let guests = before
                .get(key_of_guests.as_str())
                .map_or("", |list| list)
                .split(',')
                .collect();
            let Some(holder) = choose(&claims, cover.as_ref(), before.get(key.as_str()), &guests)
            else {
                continue;
            };
            let is_guest = |it: &&Arc<str>| {
                *it != holder.namespace && holder.shares.iter().any(|list| includes(list, it))
            };
            let guests = BTreeSet::from_iter(
                claims
                    .iter()
                    .map(|(namespace, _)| *namespace)
                    .filter(is_guest)
                    .map(|it| &**it),
            );
            if !guests.is_empty() {
                let list = Vec::from_iter(guests).join(",");
                plan.owners
                    .insert(key_of_guests.as_str().into(), list.as_str().into());
                plan.contested.insert(key_of_guests, list);
            }

            // A wildcard that came later does not put its certificate on a host, unless that asks
            // for one or the administrator is behind it.
            let own = claims
                .iter()
                .filter(|(namespace, _)| *namespace == holder.namespace);
            let asks = own
                .clone()
                .any(|(_, claim)| matches!(claim.used, Use::AnyCertificate));
            let lender = cover.as_ref().filter(|cover| {
                let is_earlier =
                    cover.rank.since <= holder.rank.since || !cover.rank.since.is_recorded();
                (is_earlier || asks || cover.rank.standing == Standing::Reserved)
                    && cover
                        .shares
                        .iter()
                        .any(|list| includes(list, holder.namespace))
            });
            let lender = lender.map(|cover| cover.namespace.clone());
            let rivals = claims
                .iter()
                .map(|(namespace, _)| *namespace)
                .chain(cover.map(|cover| cover.namespace));
            if rivals
                .into_iter()
                .any(|namespace| namespace != holder.namespace)
            {
                plan.contested
                    .insert(key.clone(), holder.namespace.to_string());
            }
            // A reservation that nobody uses leaves nothing behind when it is withdrawn.
            if !claims.is_empty() {
                plan.owners.insert(key.into(), holder.namespace.clone());
            }
            let mut gateways: Vec<_> = own
                .map(|(_, claim)| claim.namespace)
                .filter(|it| *it != holder.namespace)
                .cloned()
                .collect();
            gateways.dedup();
            let is_open = holder.is_open;
            names.insert(
                pattern,
                Owner {
                    namespace: holder.namespace.clone(),
                    gateways,
                    lender,
                    is_open,
                },
            );
            holders.insert(pattern, holder);
        }
        Ownership {
            reserved,
            holders,
            names: Arc::new(names),
        }
    }

    /// The owner of the claim's host, if the claim may use it.
    pub fn admit(&self, claim: &Claim<'_>) -> Option<&Arc<str>> {
        let pattern = Pattern::of(&claim.host);
        let (holder, owner) = (self.holders.find(pattern)?, self.names.find(pattern)?);
        let namespace = claimant(claim, self.reserved.find(pattern).copied());
        let is_guest = |namespace| holder.shares.iter().any(|list| includes(list, namespace));
        // A Gateway that admits the routes of other namespaces does not give them the hosts of its
        // namespace's Ingresses.
        let author = &claim.origin.key.namespace;
        let is_later =
            claim.since.is_recorded() && holder.by_ingress.is_some_and(|since| since < claim.since);
        if is_later && author != holder.namespace && !is_guest(author) && author != namespace {
            return None;
        }
        // Passthrough would give a guest all connections of the host.
        if matches!(claim.used, Use::Passthrough(_))
            && claim.since.is_recorded()
            && namespace != holder.namespace
        {
            return None;
        }
        let is_owners_listener =
            claim.origin.kind == Kind::Gateway && owner.gateways.contains(namespace);
        (namespace == holder.namespace || is_guest(namespace) || is_owners_listener)
            .then_some(holder.namespace)
    }

    /// Whether its owner has it by a reservation, and not as a guest.
    pub fn is_reserved(&self, host: &str) -> bool {
        let pattern = Pattern::of(host);
        self.reserved.find(pattern).is_some_and(|it| {
            self.holders
                .find(pattern)
                .is_some_and(|holder| holder.namespace == *it)
        })
    }
}

/// `cover` has a wider set of names, or a reservation of this one. `served` had it in the last
/// plan, and shared it with `guests`.
fn choose<'a>(
    claims: &[(&'a Arc<str>, &Claim<'a>)],
    cover: Option<&Holder<'a>>,
    served: Option<&Arc<str>>,
    guests: &BTreeSet<&str>,
) -> Option<Holder<'a>> {
    let raised = |rank: Rank, namespace: &Arc<str>| {
        rank.raised(Standing::Served, served == Some(namespace))
            .raised(Standing::Guest, guests.contains(&**namespace))
    };
    let may_have = |namespace: &Arc<str>, rank: Rank| {
        cover.is_none_or(|cover| {
            namespace == cover.namespace
                || cover.is_open
                || cover.shares.iter().any(|list| includes(list, namespace))
                || decide([(rank, true), (raised(cover.rank, cover.namespace), false)])
                    == Some(true)
        })
    };
    let first = |is_open: bool| {
        let claims = claims.iter().filter(|(_, claim)| claim.is_open == is_open);
        let ranked = claims.map(|(namespace, claim)| (raised(claim.rank(), namespace), *namespace));
        decide(ranked.filter(|(rank, namespace)| may_have(namespace, *rank)))
    };
    let Some(namespace) =
        first(false).or_else(|| first(true).filter(|_| cover.is_none_or(|cover| cover.is_open)))
    else {
        return cover.cloned();
    };
    let own = || {
        claims
            .iter()
            .filter(|(claimant, _)| *claimant == namespace)
            .map(|(_, claim)| *claim)
    };
    // What a route has from its Gateway is for the Gateway's namespace to say.
    let lists = own().filter(|claim| claim.namespace == namespace && !claim.shares.is_empty());
    let mut shares: Vec<&[String]> = lists.map(|claim| &**claim.shares).collect();
    shares.dedup_by(|one, other| std::ptr::eq(*one, *other));
    // Against narrower claims only the date counts, since a wildcard kept out none before claims
    // were recorded.
    let rank = Rank::asked(own().map(|claim| claim.since).min()?);
    let rank = match cover {
        Some(cover) if cover.namespace == namespace => rank.min(cover.rank),
        _ => rank.raised(
            Standing::Reserved,
            cover.is_some_and(|cover| cover.rank.standing == Standing::Reserved),
        ),
    };
    let is_open = own().all(|claim| claim.is_open);
    let by_ingress = own()
        .filter(|claim| claim.origin.kind == Kind::Ingress && !claim.is_open)
        .map(|claim| claim.since)
        .min();
    Some(Holder {
        namespace,
        rank,
        shares,
        is_open,
        by_ingress,
    })
}
