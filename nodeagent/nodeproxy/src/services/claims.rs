//! Which Service has which frontend. What the API server has allocated (a cluster IP, a node port)
//! comes before what a Service chose for itself; then the earlier claim has it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use keelson_client::ObjectKey;
use keelson_client::address_pools::Pools;
use keelson_host_claims::{Rank, Standing, decide, service};

use super::frontend::{Frontend, Protocol, Route};
use super::planner::Plan;

/// What one Service wants.
#[derive(Default)]
pub struct Wanted {
    /// A frontend without a route is kept from others, and not served.
    ranks: BTreeMap<Frontend, Rank>,
    routes: BTreeMap<Frontend, Route>,
}

impl Wanted {
    /// `own` are this node's addresses.
    pub fn of(service: &Service, plan: Plan, pools: &Pools, own: &BTreeSet<IpAddr>) -> Wanted {
        let has_own_address = plan.is_in_cloud || !pools.is_empty();
        let claims = service::Claims::of(service, has_own_address, |address| {
            pools.contains(None, address)
        });
        let rank = |frontend: &Frontend| {
            let port = (frontend.protocol.name().to_owned(), frontend.port);
            claims.rank(frontend.address, own.contains(&frontend.address), &port)
        };
        let mut ranks = BTreeMap::new();
        for (protocol, port) in claims.ports.keys().filter(|_| claims.is_on_nodes()) {
            let Some(protocol) = Protocol::parse(Some(protocol)) else {
                continue;
            };
            let frontends = own.iter().map(|&address| Frontend {
                address,
                protocol,
                port: *port,
            });
            ranks.extend(frontends.filter_map(|frontend| Some((frontend, rank(&frontend)?))));
        }
        let allocated = Rank {
            standing: Standing::Reserved,
            since: Default::default(),
        };
        for frontend in plan.routes.keys() {
            let rank = if plan.chosen.contains(frontend) {
                rank(frontend)
            } else {
                Some(allocated)
            };
            ranks.extend(rank.map(|rank| (*frontend, rank)));
        }
        Wanted {
            ranks,
            routes: plan.routes,
        }
    }
}

#[derive(Default)]
pub struct Claims {
    wanted: HashMap<ObjectKey, Wanted>,
    /// The owner is the first.
    claimants: HashMap<Frontend, Vec<(Rank, ObjectKey)>>,
}

impl Claims {
    /// Notes what a Service wants now. Returns the frontends that are served otherwise than before.
    pub fn set(&mut self, service: &ObjectKey, wanted: Wanted) -> Vec<Frontend> {
        let known = self.wanted.remove(service).unwrap_or_default();
        let given_up = known
            .ranks
            .keys()
            .filter(|frontend| !wanted.ranks.contains_key(frontend));
        let mut changed = Vec::new();
        for frontend in given_up.chain(wanted.ranks.keys()) {
            let (was_owner, rank) = (
                self.owner(frontend) == Some(service),
                wanted.ranks.get(frontend),
            );
            if known.ranks.get(frontend) != rank {
                self.claim(*frontend, service, rank.copied());
            }
            let is_owner = self.owner(frontend) == Some(service);
            if is_owner != was_owner
                || (is_owner && known.routes.get(frontend) != wanted.routes.get(frontend))
            {
                changed.push(*frontend);
            }
        }
        if !wanted.ranks.is_empty() {
            self.wanted.insert(service.clone(), wanted);
        }
        changed
    }

    fn claim(&mut self, frontend: Frontend, service: &ObjectKey, rank: Option<Rank>) {
        let claims = self
            .claimants
            .entry(frontend)
            .or_insert_with(|| Vec::with_capacity(1));
        claims.retain(|(_, other)| other != service);
        claims.extend(rank.map(|rank| (rank, service.clone())));
        match decide(
            claims
                .iter()
                .enumerate()
                .map(|(index, (rank, service))| (*rank, (service, index))),
        ) {
            Some((_, owner)) => claims.swap(0, owner),
            None => drop(self.claimants.remove(&frontend)),
        }
    }

    fn owner(&self, frontend: &Frontend) -> Option<&ObjectKey> {
        self.claimants
            .get(frontend)?
            .first()
            .map(|(_, service)| service)
    }

    /// The Services that want the frontend and do not have it.
    pub fn losers(&self, frontend: &Frontend) -> impl Iterator<Item = &ObjectKey> {
        self.claimants
            .get(frontend)
            .into_iter()
            .flatten()
            .skip(1)
            .map(|(_, service)| service)
    }

    pub fn owned(&self, service: &ObjectKey) -> impl Iterator<Item = &Frontend> {
        let claimed = self
            .wanted
            .get(service)
            .into_iter()
            .flat_map(|wanted| wanted.ranks.keys());
        claimed.filter(move |frontend| self.owner(frontend) == Some(service))
    }

    /// The frontends that the Service would serve and another has.
    pub fn lost(&self, service: &ObjectKey) -> impl Iterator<Item = &Frontend> {
        let routed = self
            .wanted
            .get(service)
            .into_iter()
            .flat_map(|wanted| wanted.routes.keys());
        routed.filter(move |frontend| self.owner(frontend) != Some(service))
    }

    pub fn route(&self, frontend: &Frontend) -> Option<&Route> {
        self.wanted.get(self.owner(frontend)?)?.routes.get(frontend)
    }

    pub fn routes(&self) -> impl Iterator<Item = (&Frontend, &Route)> {
        self.claimants
            .keys()
            .filter_map(|frontend| Some((frontend, self.route(frontend)?)))
    }

    pub fn services(&self) -> impl Iterator<Item = &ObjectKey> {
        self.wanted.keys()
    }
}

#[cfg(test)]
mod tests;
