use keelson_process::identity::TlsMaterial;
use keelson_process::identity::incarnation::URI_PREFIX;
use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};

use super::*;
use crate::Fitness;

const API: &str = "keelson:apiserver";
const FRESH: Heard = Heard::Proven(Ordering::Equal);

struct Cluster(String, Issuer<'static, KeyPair>);

struct Machine(Session, Credentials);

impl Cluster {
    fn new() -> Cluster {
        let (key, mut ca) = (
            KeyPair::generate().expect("a key"),
            CertificateParams::default(),
        );
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Cluster(
            ca.self_signed(&key).expect("signed").pem(),
            Issuer::new(ca, key),
        )
    }

    fn machine(&self, name: &str, incarnation: u64, now: Instant) -> Machine {
        let (key, mut leaf) = (
            KeyPair::generate().expect("a key"),
            CertificateParams::default(),
        );
        leaf.distinguished_name.push(DnType::CommonName, name);
        leaf.subject_alt_names.push(SanType::URI(
            format!("{URI_PREFIX}{incarnation}")
                .try_into()
                .expect("ASCII"),
        ));
        let certificate = leaf.signed_by(&key, &self.1).expect("signed").pem().into();
        let material = TlsMaterial {
            ca: self.0.clone().into(),
            certificate,
            key: key.serialize_pem().into(),
        };
        Machine(
            Session::new(now),
            Credentials::new(&material, 0).expect("credentials"),
        )
    }
}

impl Machine {
    fn send(&mut self, addresses: u8, now: Instant) -> Vec<Frame> {
        let claim = |last| Claim {
            address: [192, 0, 2, last].into(),
            fitness: Fitness::Fit,
            rank: 7,
        };
        self.0.frames(
            &(0..addresses).map(claim).collect::<Vec<_>>(),
            Some(&self.1),
            now,
        )
    }

    /// For each claim, what is known of its sender.
    fn receive(&mut self, frames: &[Frame], now: Instant) -> Vec<Heard> {
        let heard = frames.iter().filter_map(|frame| {
            self.0
                .receive(&frame.payload, Some(&self.1), &|_| true, now)
        });
        heard
            .flat_map(|(claims, heard)| vec![heard; claims.len()])
            .collect()
    }

    /// Sends its challenges, and returns the response.
    fn challenge(&mut self, sender: &mut Machine, now: Instant) -> Vec<Frame> {
        sender.receive(&self.send(0, now), now);
        sender.send(0, now)
    }
}

#[test]
fn claims_count_after_a_challenge_and_recordings_never_do() {
    let (cluster, now) = (Cluster::new(), Instant::now());
    let [mut holder, mut backup, mut later] = [(); 3].map(|()| cluster.machine(API, 0, now));
    let first = holder.send(1, now);
    assert_eq!(backup.receive(&first, now), [Heard::Unproven]);
    let response = backup.challenge(&mut holder, now);
    assert_eq!(backup.receive(&response, now), [FRESH]);
    let (many, missed) = (holder.send(200, now), holder.send(1, now));
    assert_eq!(backup.receive(&many, now), [FRESH; 200]);

    let now = now + SILENCE;
    assert_eq!(backup.receive(&missed, now), [Heard::Unproven]);
    for recording in [first, response, many] {
        assert_eq!(backup.receive(&recording, now), []);
        assert!(
            later
                .receive(&recording, now)
                .iter()
                .all(|heard| *heard == Heard::Unproven)
        );
    }
    // The machine still runs, and holds nothing any more.
    assert!(later.challenge(&mut holder, now).is_empty());
}

#[test]
fn only_machines_of_the_same_kind_and_ca_count_and_incarnations_are_compared() {
    let (cluster, now) = (Cluster::new(), Instant::now());
    for (mut sender, expected) in [
        (
            cluster.machine(API, 9, now),
            Heard::Proven(Ordering::Greater),
        ),
        (cluster.machine(API, 0, now), Heard::Proven(Ordering::Less)),
        (
            cluster.machine("system:node:a", 9, now),
            Heard::OtherCluster,
        ),
        (Cluster::new().machine(API, 9, now), Heard::OtherCluster),
    ] {
        let mut receiver = cluster.machine(API, 5, now);
        receiver.receive(&sender.send(1, now), now);
        let response = receiver.challenge(&mut sender, now);
        receiver.receive(&response, now);
        assert_eq!(receiver.receive(&sender.send(1, now), now), [expected]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    #[test]
    fn a_frame_that_was_changed_or_cut_does_not_count(index: prop::sample::Index, change in 1..=255u8, is_cut: bool) {
        let (cluster, now) = (Cluster::new(), Instant::now());
        let [mut holder, mut backup] = [(); 2].map(|()| cluster.machine(API, 0, now));
        backup.receive(&holder.send(1, now), now);
        let mut response = backup.challenge(&mut holder, now);
        let payload = &mut response[0].payload;
        let index = index.index(payload.len());
        if is_cut { payload.truncate(index) } else { payload[index] ^= change }
        prop_assert!(!backup.receive(&response, now).iter().any(|heard| matches!(heard, Heard::Proven(_))));
    }
}
