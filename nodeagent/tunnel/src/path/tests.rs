use std::net::Ipv4Addr;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const ENDPOINT: SocketAddr = SocketAddr::new(ADDRESS, PORT);
const DIRECT: Via = Via::Direct(ENDPOINT);

/// Runs rounds on a network that returns the probes that `passes` accepts. Returns how many were
/// sent.
fn run(path: &mut Path, rounds: u32, mut passes: impl FnMut(&Request) -> bool) -> usize {
    let mut sent = 0;
    for _ in 0..rounds {
        for request in path.next_round(&[ADDRESS], ["a", "b"].map(str::to_owned).into_iter()) {
            sent += 1;
            if passes(&request) {
                path.has_replied(request.token, request.size);
            }
        }
    }
    sent
}

#[test]
fn a_relay_is_used_only_while_it_works_and_no_direct_path_does() {
    let mut path = Path::default();
    run(&mut path, 1, |_| true);
    assert_eq!(
        run(&mut path, 20, |_| true),
        21,
        "a working path costs one probe in a round, and one for its MTU"
    );
    run(&mut path, 10, |_| false);
    assert!(
        path.chosen().is_none() && !path.should_leave(ENDPOINT),
        "only the peer's process may be down"
    );
    for relay in ["a", "b"].map(|name| Via::Relay(name.to_owned())) {
        run(&mut path, 6, |request| request.via == relay);
        assert!(path.chosen() == Some(&relay) && path.should_leave(ENDPOINT));
    }
    run(&mut path, 5, |_| true);
    assert!(path.chosen() == Some(&DIRECT) && !path.should_leave(ENDPOINT));
}

#[test]
fn a_peer_behind_nat_is_followed_to_each_new_port_and_does_not_prove_the_address_that_it_claims() {
    let mut path = Path::default();
    for port in 40_000..40_100 {
        let mapped = SocketAddr::from(([198, 51, 100, 1], port));
        path.learned = Some(mapped);
        assert!(!path.should_leave(mapped));
        run(&mut path, 1, |request| request.via == Via::Direct(mapped));
        assert_eq!(path.chosen(), Some(&Via::Direct(mapped)));
    }
    assert!(
        !path.has_replied(1, 0) && !path.proven.contains(&ADDRESS) && path.candidates.len() == 2
    );
    run(&mut path, 5, |_| true);
    assert!(path.proven.contains(&ADDRESS));
}

#[test]
fn the_mtu_follows_the_path_both_ways() {
    let mut path = Path::default();
    for (carried, expected) in [(1340, 1328), (600, 576), (1419, 1408), (9000, 1420)] {
        run(&mut path, 25, |request| request.size <= carried);
        assert_eq!(path.mtu(), expected);
    }
}

#[test]
fn a_lossy_path_stays_direct_and_keeps_its_mtu() {
    let (mut path, mut random) = (Path::default(), StdRng::seed_from_u64(1));
    run(&mut path, 1, |_| true);
    for _ in 0..5000 {
        run(&mut path, 1, |request| {
            request.via != DIRECT || random.random_bool(0.8)
        });
        assert!(path.chosen() == Some(&DIRECT) && path.mtu() >= 1392);
    }
}
