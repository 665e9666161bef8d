use proptest::prelude::*;

use super::*;
use crate::services::frontend::{Protocol, Target};

fn frontend(number: u8) -> Frontend {
    Frontend {
        address: [10, 96, 0, number].into(),
        protocol: Protocol::Tcp,
        port: 80,
    }
}

fn endpoints(numbers: impl IntoIterator<Item = u16>) -> Target {
    Target::Endpoints(
        numbers
            .into_iter()
            .map(|number| SocketAddr::from(([10, 244, 0, 1], number)))
            .collect(),
    )
}

fn route(target: Target) -> Route {
    Route {
        target,
        outside: None,
        affinity: None,
        sources: None,
        cluster_ip: true,
        local: vec![],
        serving: vec![],
    }
}

/// What a kernel holds after the changes.
fn write(found: &mut Found, changes: Changes) {
    found.chains.extend(changes.new_chains);
    for (map, key, content) in changes.removed {
        assert_eq!(
            found.entries.remove(&(map, key)),
            Some(content),
            "only what is there can be removed"
        );
    }
    for (map, key, content) in changes.added {
        assert_eq!(
            found.entries.insert((map, key), content),
            None,
            "what is there cannot be added"
        );
    }
    found
        .chains
        .retain(|chain| !changes.old_chains.contains(chain));
    for content in found.entries.values() {
        assert!(
            chain(content).is_none_or(|chain| found.chains.contains(&chain)),
            "{content:?} leads nowhere"
        );
    }
}

fn change(installed: &mut Installed, number: u8, wanted: Option<Route>) -> Changes {
    let mut changes = Changes::default();
    installed.change(frontend(number), wanted, &mut changes);
    installed.settle(&mut changes);
    changes
}

#[test]
fn one_endpoint_of_many_is_a_few_elements() {
    let mut found = Found::default();
    let mut installed = Installed::default();
    write(
        &mut found,
        change(&mut installed, 1, Some(route(endpoints(1..=10_000)))),
    );
    assert_eq!(found.entries.len(), 10_002);

    let without = (1..=10_000).filter(|number| *number != 5000);
    let changes = change(&mut installed, 1, Some(route(endpoints(without))));
    assert_eq!((changes.removed.len(), changes.added.len()), (3, 2));
    write(&mut found, changes);
    assert!(
        change(
            &mut installed,
            1,
            Some(route(endpoints(
                (1..=10_000).filter(|number| *number != 5000)
            )))
        )
        .is_empty()
    );

    write(&mut found, change(&mut installed, 1, None));
    assert!(found.entries.is_empty() && found.chains.is_empty());
}

#[test]
fn what_is_shared_goes_with_its_last_user() {
    let mut installed = Installed::default();
    let local = || Route {
        local: vec![[10, 244, 0, 1].into()],
        ..route(endpoints([1]))
    };
    assert_eq!(change(&mut installed, 1, Some(local())).added.len(), 4);
    let second = change(&mut installed, 2, Some(local()));
    assert_eq!((second.added.len(), second.new_chains.len()), (3, 0));
    assert_eq!(change(&mut installed, 1, None).removed.len(), 3);
    let last = change(&mut installed, 2, None);
    assert_eq!((last.removed.len(), last.old_chains.len()), (4, 1));
}

#[test]
fn after_a_restart_only_the_difference_is_written() {
    let mut found = Found::default();
    let mut installed = Installed::default();
    for number in 1..=3 {
        write(
            &mut found,
            change(&mut installed, number, Some(route(endpoints([3, 1, 2])))),
        );
    }
    let again = |found: &Found| Found {
        entries: found.entries.clone(),
        chains: found.chains.clone(),
    };
    let same = (1..=3).map(|number| (frontend(number), route(endpoints([1, 2, 3]))));
    let (_, changes) = Installed::from_found(false, again(&found), same);
    assert!(
        changes.removed.is_empty() && changes.added.is_empty() && changes.old_chains.is_empty(),
        "{changes:?}"
    );

    let wanted = [
        (frontend(1), route(endpoints([1, 2]))),
        (frontend(4), route(Target::Refuse)),
    ];
    let (mut installed, changes) = Installed::from_found(false, again(&found), wanted);
    assert_eq!(
        changes.old_chains,
        [Choice::Pick {
            outside: false,
            sticky: false,
            count: 3
        }]
    );
    write(&mut found, changes);
    for number in [1, 4] {
        write(&mut found, change(&mut installed, number, None));
    }
    assert!(found.entries.is_empty() && found.chains.is_empty());
}

fn any_target() -> impl Strategy<Value = Target> {
    let ports = proptest::collection::btree_set(1u16..9, 1..6);
    prop_oneof![6 => ports.prop_map(endpoints), 1 => Just(Target::Refuse), 1 => Just(Target::Drop)]
}

fn any_route() -> impl Strategy<Value = Route> {
    let affinity = proptest::option::of(prop_oneof![Just(10), Just(20)]);
    let sources = proptest::option::of(Just(vec!["10.0.0.0/8".parse().expect("a network")]));
    let local = proptest::collection::btree_set(1u8..4, 0..3);
    (
        any_target(),
        proptest::option::of(any_target()),
        affinity,
        sources,
        local,
    )
        .prop_map(|(target, outside, affinity, sources, local)| {
            let local = local
                .into_iter()
                .map(|number| [10, 244, 0, number].into())
                .collect();
            Route {
                outside,
                affinity,
                sources,
                local,
                ..route(target)
            }
        })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// Applies batches of several changes, with a restart after some batches.
    #[test]
    fn whatever_happens_the_kernel_holds_what_is_wanted(
        batches in proptest::collection::vec(
            (proptest::collection::btree_map(1u8..5, proptest::option::of(any_route()), 1..4), any::<bool>()), 1..12)
    ) {
        let mut wanted = HashMap::new();
        let mut found = Found::default();
        let mut installed = Installed::default();
        for (batch, restarts) in batches {
            let mut changes = Changes::default();
            for (number, route) in batch {
                match &route {
                    Some(route) => wanted.insert(frontend(number), route.clone()),
                    None => wanted.remove(&frontend(number)),
                };
                installed.change(frontend(number), route, &mut changes);
            }
            installed.settle(&mut changes);
            write(&mut found, changes);
            if restarts {
                let copy = Found { entries: found.entries.clone(), chains: found.chains.clone() };
                let (again, changes) = Installed::from_found(false, copy, wanted.clone());
                prop_assert!(changes.removed.is_empty() && changes.added.is_empty() && changes.old_chains.is_empty());
                installed = again;
            }
            let (_, fresh) = Installed::from_found(false, Found::default(), wanted.clone());
            prop_assert_eq!(fresh.added.len(), found.entries.len());
        }
    }
}
