//! Which number each endpoint of a frontend has in the kernel.
//!
//! A connection goes to the endpoint with a random number below their count, so the numbers have no
//! gaps. Who was there keeps its number if it can: one endpoint more or less is one or two elements
//! to write, whatever their count.

use std::collections::HashSet;
use std::net::SocketAddr;

use crate::services::frontend::{Route, Target};

/// `wanted` in an order that has as much as possible in common with `known`.
pub fn keep(known: &Route, mut wanted: Route) -> Route {
    arrange(known.target.endpoints(), &mut wanted.target);
    if let Some(target) = &mut wanted.outside {
        arrange(
            known
                .outside
                .as_ref()
                .map(Target::endpoints)
                .unwrap_or_default(),
            target,
        );
    }
    wanted
}

pub fn arrange(known: &[SocketAddr], target: &mut Target) {
    let Target::Endpoints(wanted) = target else {
        return;
    };
    if known == wanted.as_slice() {
        return;
    }
    let mut new: HashSet<SocketAddr> = wanted.iter().copied().collect();
    let count = new.len();
    // An endpoint that stays keeps its index, unless the index is beyond the new end.
    let mut numbered: Vec<Option<SocketAddr>> = vec![None; count];
    for (slot, endpoint) in numbered.iter_mut().zip(known) {
        *slot = new.take(endpoint);
    }
    let mut others = wanted
        .iter()
        .filter(|endpoint| new.contains(endpoint))
        .copied();
    *wanted = numbered
        .into_iter()
        .filter_map(|slot| slot.or_else(|| others.next()))
        .collect();
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn endpoints(numbers: &[u16]) -> Vec<SocketAddr> {
        numbers
            .iter()
            .map(|number| SocketAddr::from(([10, 0, 0, 1], *number)))
            .collect()
    }

    #[test]
    fn an_endpoint_that_stays_keeps_its_index() {
        let table: [(&[u16], &[u16], &[u16]); 6] = [
            (&[], &[1, 2, 3], &[1, 2, 3]),
            (&[1, 2, 3], &[1, 2, 3, 4], &[1, 2, 3, 4]),
            (&[1, 2, 3, 4], &[1, 3, 4], &[1, 4, 3]),
            (&[3, 1, 2], &[1, 2, 3], &[3, 1, 2]),
            (&[1, 2, 3], &[1, 3, 9], &[1, 9, 3]),
            (&[1, 2], &[8, 9], &[8, 9]),
        ];
        for (known, wanted, expected) in table {
            let mut target = Target::Endpoints(endpoints(wanted));
            arrange(&endpoints(known), &mut target);
            assert_eq!(
                target.endpoints(),
                endpoints(expected),
                "{known:?} {wanted:?}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn nobody_is_lost_and_few_move(known in proptest::collection::hash_set(0u16..50, 0..30),
                                       wanted in proptest::collection::btree_set(0u16..50, 1..30)) {
            let known = endpoints(&known.into_iter().collect::<Vec<_>>());
            let wanted = endpoints(&wanted.into_iter().collect::<Vec<_>>());
            let mut target = Target::Endpoints(wanted.clone());
            arrange(&known, &mut target);
            let mut arranged = target.endpoints().to_vec();
            let kept = arranged.iter().zip(&known).filter(|(now, before)| now == before).count();
            let possible = known.iter().take(wanted.len()).filter(|endpoint| wanted.contains(endpoint)).count();
            prop_assert_eq!(kept, possible);
            arranged.sort();
            prop_assert_eq!(arranged, wanted);
        }
    }
}
