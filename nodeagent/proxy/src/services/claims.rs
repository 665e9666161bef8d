//! Which Service has which frontend. What the API server has allocated (a cluster IP, a node port) comes before what a Service
//! chose for itself; then the older Service has it.

use std::collections::{BTreeMap, HashMap};

use keelson_client::ObjectKey;

use super::frontend::{Frontend, Route};
use super::planner::Plan;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Claim {
    /// The lowest wins: whether the Service chose the frontend itself, and when it was created. Of equals, the first to come does.
    rank: (bool, i64),
    service: ObjectKey,
}

#[derive(Default)]
pub struct Claims {
    routes: HashMap<ObjectKey, BTreeMap<Frontend, Route>>,
    /// In the order of their ranks.
    claimants: HashMap<Frontend, Vec<Claim>>,
}

impl Claims {
    /// Notes what a Service wants now. Returns the frontends that are served otherwise than before.
    pub fn set(&mut self, service: &ObjectKey, plan: Plan) -> Vec<Frontend> {
        let known = self.routes.remove(service).unwrap_or_default();
        let mut changed = Vec::new();
        for frontend in known.keys().filter(|frontend| !plan.routes.contains_key(frontend)) {
            if self.owner(frontend) == Some(service) {
                changed.push(*frontend);
            }
            let Some(claims) = self.claimants.get_mut(frontend) else { continue };
            claims.retain(|claim| claim.service != *service);
            if claims.is_empty() {
                self.claimants.remove(frontend);
            }
        }
        for (frontend, route) in &plan.routes {
            let was_owner = self.owner(frontend) == Some(service);
            let claim = Claim { rank: (plan.chosen.contains(frontend), plan.created), service: service.clone() };
            let claims = self.claimants.entry(*frontend).or_insert_with(|| Vec::with_capacity(1));
            if !claims.contains(&claim) {
                claims.retain(|other| other.service != *service);
                claims.insert(claims.partition_point(|other| other.rank <= claim.rank), claim);
            }
            let is_owner = self.owner(frontend) == Some(service);
            if is_owner != was_owner || (is_owner && known.get(frontend) != Some(route)) {
                changed.push(*frontend);
            }
        }
        if !plan.routes.is_empty() {
            self.routes.insert(service.clone(), plan.routes);
        }
        changed
    }

    fn owner(&self, frontend: &Frontend) -> Option<&ObjectKey> {
        self.claimants.get(frontend)?.first().map(|claim| &claim.service)
    }

    /// The Services that want the frontend and do not have it.
    pub fn losers(&self, frontend: &Frontend) -> impl Iterator<Item = &ObjectKey> {
        self.claimants.get(frontend).into_iter().flatten().skip(1).map(|claim| &claim.service)
    }

    fn wanted(&self, service: &ObjectKey) -> impl Iterator<Item = &Frontend> {
        self.routes.get(service).into_iter().flat_map(BTreeMap::keys)
    }

    pub fn owned(&self, service: &ObjectKey) -> impl Iterator<Item = &Frontend> {
        self.wanted(service).filter(move |frontend| self.owner(frontend) == Some(service))
    }

    /// The frontends that the Service wants and another has.
    pub fn lost(&self, service: &ObjectKey) -> impl Iterator<Item = &Frontend> {
        self.wanted(service).filter(move |frontend| self.owner(frontend) != Some(service))
    }

    pub fn route(&self, frontend: &Frontend) -> Option<&Route> {
        self.routes.get(self.owner(frontend)?)?.get(frontend)
    }

    pub fn routes(&self) -> impl Iterator<Item = (&Frontend, &Route)> {
        self.claimants.keys().filter_map(|frontend| Some((frontend, self.route(frontend)?)))
    }

    pub fn services(&self) -> impl Iterator<Item = &ObjectKey> {
        self.routes.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::services::frontend::{Protocol, Target};

    #[test]
    fn what_was_allocated_wins_and_then_the_older_service() {
        let frontend = Frontend { address: [192, 0, 2, 1].into(), protocol: Protocol::Tcp, port: 80 };
        let allocated = |port: u16, created: i64| {
            let route = Route {
                target: Target::Endpoints(vec![([10, 0, 0, 1], port).into()]),
                outside: None,
                affinity: None,
                sources: None,
                cluster_ip: false,
                local: vec![],
                serving: vec![],
            };
            Plan { routes: [(frontend, route)].into(), created, ..Plan::default() }
        };
        let chosen = |port, created| Plan { chosen: [frontend].into(), ..allocated(port, created) };
        let port = |claims: &Claims| claims.route(&frontend).map(|route| route.target.endpoints()[0].port());
        let [a, b, c] = ["a", "b", "c"].map(|name| ObjectKey::new("default", name));
        let mut claims = Claims::default();
        assert_eq!(claims.set(&b, chosen(2, 20)), [frontend]);
        assert_eq!(claims.set(&a, chosen(1, 20)), [], "in the same second, but later");
        assert_eq!(claims.set(&b, chosen(2, 20)), []);
        assert_eq!((port(&claims), claims.lost(&a).count(), claims.lost(&b).count()), (Some(2), 1, 0));
        assert_eq!(claims.set(&a, chosen(1, 10)), [frontend]);
        assert_eq!(claims.set(&b, chosen(3, 20)), []);
        assert_eq!(claims.set(&c, allocated(4, 30)), [frontend]);
        assert_eq!((port(&claims), claims.routes().count()), (Some(4), 1));
        assert_eq!(claims.losers(&frontend).collect::<Vec<_>>(), [&a, &b]);
        for (service, next) in [(&c, Some(1)), (&a, Some(3)), (&b, None)] {
            assert_eq!((claims.set(service, Plan::default()), port(&claims)), (vec![frontend], next));
        }
        assert_eq!(claims.services().count(), 0);
    }
}
