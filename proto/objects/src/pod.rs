//! Rules about pods on which the API server, the scheduler and the node agent must agree. Each of
//! them holds pods in a type of its own, so the rules take what they need of the containers.

use std::collections::BTreeMap;

use keelson_formats::quantity::Quantity;

type ByName<A> = BTreeMap<String, A>;

/// An amount of one resource, or of several.
pub trait Amount: Clone + Default {
    fn increase(&mut self, by: &Self);
    /// Makes it the greater of the two.
    fn raise_to(&mut self, other: &Self);
}

impl Amount for i64 {
    fn increase(&mut self, by: &i64) {
        *self = self.saturating_add(*by);
    }

    fn raise_to(&mut self, other: &i64) {
        *self = *other.max(self);
    }
}

impl Amount for Quantity {
    fn increase(&mut self, by: &Quantity) {
        *self += *by;
    }

    fn raise_to(&mut self, other: &Quantity) {
        *self = *other.max(self);
    }
}

impl<A: Amount> Amount for BTreeMap<String, A> {
    fn increase(&mut self, by: &Self) {
        combine(self, by, A::increase);
    }

    fn raise_to(&mut self, other: &Self) {
        combine(self, other, A::raise_to);
    }
}

fn combine<A: Clone>(
    into: &mut BTreeMap<String, A>,
    more: &BTreeMap<String, A>,
    with: fn(&mut A, &A),
) {
    for (name, amount) in more {
        match into.get_mut(name) {
            Some(present) => with(present, amount),
            None => drop(into.insert(name.clone(), amount.clone())),
        }
    }
}

/// The most that a pod's containers have at one time: all containers and sidecars together, or an
/// init container beside the sidecars before it (KEP-753). `init` gives each init container's
/// amount and `restartPolicy`.
pub fn peak<'a, A: Amount>(
    init: impl IntoIterator<Item = (A, Option<&'a str>)>,
    containers: impl IntoIterator<Item = A>,
) -> A {
    let (mut running, mut starting) = (A::default(), A::default());
    for (mut amount, restart_policy) in init {
        if restart_policy == Some("Always") {
            running.increase(&amount);
        } else {
            amount.increase(&running);
            starting.raise_to(&amount);
        }
    }
    containers
        .into_iter()
        .for_each(|amount| running.increase(&amount));
    running.raise_to(&starting);
    running
}

/// What a pod requests, from the [`peak`] of its containers. Requests of the pod as a whole count
/// instead of theirs (KEP-2837), and the runtime's overhead comes on top (KEP-688).
pub fn effective_requests<A: Amount>(
    mut peak: ByName<A>,
    whole: ByName<A>,
    overhead: &ByName<A>,
) -> ByName<A> {
    peak.extend(whole);
    peak.increase(overhead);
    peak
}

/// The same for limits. The overhead makes no limit where there is none.
pub fn effective_limits(
    peak: ByName<Quantity>,
    whole: ByName<Quantity>,
    mut overhead: ByName<Quantity>,
) -> ByName<Quantity> {
    overhead.retain(|name, _| {
        whole
            .get(name)
            .or(peak.get(name))
            .is_some_and(|limit| !limit.is_zero())
    });
    effective_requests(peak, whole, &overhead)
}

/// A pod's quality of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QosClass {
    Guaranteed,
    Burstable,
    BestEffort,
}

/// What a pod or container says of one resource. Zero where it says nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demand {
    pub request: Quantity,
    pub limit: Quantity,
}

impl QosClass {
    /// The resources that decide it.
    pub const RESOURCES: [&str; 2] = ["cpu", "memory"];

    /// Guaranteed when every container, init containers too, limits both [`Self::RESOURCES`] and
    /// requests just that. BestEffort when nothing is asked for. What is said of the pod as a whole
    /// counts instead of its containers (KEP-2837).
    pub fn of(whole: [Demand; 2], containers: impl IntoIterator<Item = [Demand; 2]>) -> QosClass {
        let class = |demands: [Demand; 2]| {
            if demands
                .iter()
                .all(|demand| demand.request.is_zero() && demand.limit.is_zero())
            {
                QosClass::BestEffort
            } else if demands
                .iter()
                .all(|demand| !demand.limit.is_zero() && demand.request == demand.limit)
            {
                QosClass::Guaranteed
            } else {
                QosClass::Burstable
            }
        };
        let common = |one, other| {
            if one == other {
                one
            } else {
                QosClass::Burstable
            }
        };
        match class(whole) {
            QosClass::BestEffort => containers
                .into_iter()
                .map(class)
                .reduce(common)
                .unwrap_or(QosClass::BestEffort),
            class => class,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            QosClass::Guaranteed => "Guaranteed",
            QosClass::Burstable => "Burstable",
            QosClass::BestEffort => "BestEffort",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_init_container_counts_beside_the_sidecars_before_it() {
        let sidecar = Some("Always");
        assert_eq!(peak([(5_i64, None)], [1, 2]), 5);
        assert_eq!(peak([(2_i64, sidecar), (5, None), (1, sidecar)], [1]), 7);
        assert_eq!(peak([(5_i64, None), (2, sidecar)], [4]), 6);
    }
}
