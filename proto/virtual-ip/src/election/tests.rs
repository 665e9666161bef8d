//! Machines on one link, in simulated time.

use proptest::prelude::*;

use super::*;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));
const STEP: Duration = Duration::from_millis(10);

struct Machine {
    election: Election,
    fitness: Fitness,
    /// Until when the interface has the address.
    set_until: Option<Instant>,
    /// Machines hear each other if this is the same.
    side: u8,
    hangs: bool,
    incarnation: u64,
    cluster: u8,
    /// False: it is of the release that neither signs claims nor reads signed ones.
    signs: bool,
}

impl Machine {
    fn new(seed: u8, number: u8, now: Instant) -> Machine {
        let election = Election::new([2, 0, 0, 0, seed, number], now);
        let fitness = Fitness::Fit;
        Machine {
            election,
            fitness,
            set_until: None,
            side: 0,
            hangs: false,
            incarnation: 0,
            cluster: 0,
            signs: true,
        }
    }

    fn hears(&self, sender: &Machine, claim: Claim) -> (Claim, Heard) {
        match (self.signs, sender.signs) {
            (true, true) if self.cluster != sender.cluster => (claim, Heard::OtherCluster),
            (true, true) => (
                claim,
                Heard::Proven(sender.incarnation.cmp(&self.incarnation)),
            ),
            (true, false) => (claim, Heard::Unsigned),
            (false, true) => (
                crate::frames::for_earlier_releases(claim),
                Heard::Proven(Ordering::Equal),
            ),
            (false, false) => (claim, Heard::Proven(Ordering::Equal)),
        }
    }
}

struct Link {
    machines: Vec<Machine>,
    now: Instant,
    /// Whom the neighbours on side 0 have in their ARP caches.
    announced: Option<usize>,
}

impl Link {
    fn new(seed: u8, count: u8) -> Link {
        let now = Instant::now();
        let machine = |number| Machine::new(seed, number, now);
        let mut link = Link {
            machines: (0..count).map(machine).collect(),
            now,
            announced: None,
        };
        link.run(Duration::from_secs(5));
        link
    }

    /// Returns for how long the neighbours' packets reached no holder.
    fn run(&mut self, duration: Duration) -> Duration {
        let (end, mut outage) = (self.now + duration, Duration::ZERO);
        while self.now < end {
            self.now += STEP;
            let now = self.now;
            // All act before any hears, so claims cross on the wire.
            let mut sent = Vec::new();
            for (number, machine) in self
                .machines
                .iter_mut()
                .enumerate()
                .filter(|(_, machine)| !machine.hangs)
            {
                machine
                    .election
                    .want(&[(ADDRESS, machine.fitness)].into(), now);
                let actions = machine.election.tick(now);
                if !actions.remove.is_empty() {
                    machine.set_until = None;
                }
                if !actions.claims.is_empty() {
                    machine.set_until = Some(now + Duration::from_secs(2));
                }
                if !actions.announce.is_empty() && machine.side == 0 {
                    self.announced = Some(number);
                }
                sent.extend(
                    actions
                        .claims
                        .into_iter()
                        .chain(actions.resignations)
                        .map(|claim| (number, claim)),
                );
            }
            for (sender, claim) in sent {
                for number in (0..self.machines.len()).filter(|number| *number != sender) {
                    let (machine, sender) = (&self.machines[number], &self.machines[sender]);
                    if !machine.hangs && machine.side == sender.side {
                        let (claim, heard) = machine.hears(sender, claim);
                        self.machines[number].election.hear(claim, heard, now);
                    }
                }
            }
            let serves = |number: usize| {
                self.holders().contains(&number)
                    && self.machines[number].side == 0
                    && !self.machines[number].hangs
            };
            if !self.announced.is_some_and(serves) {
                outage += STEP;
            }
        }
        outage
    }

    fn holders(&self) -> Vec<usize> {
        let is_set = |number: &usize| {
            self.machines[*number]
                .set_until
                .is_some_and(|until| until > self.now)
        };
        (0..self.machines.len()).filter(is_set).collect()
    }

    /// The only one, whom the neighbours know too.
    fn holder(&self) -> usize {
        assert_eq!(self.holders(), Vec::from_iter(self.announced));
        self.announced.expect("a holder")
    }
}

#[test]
fn the_address_leaves_a_holder_that_hangs_and_does_not_go_back() {
    for seed in 0..20 {
        let mut link = Link::new(seed, 3);
        let first = link.holder();
        link.machines[first].hangs = true;
        assert!(link.run(Duration::from_secs(3)) <= DEAD + SKEW + STEP);
        let second = link.holder();
        link.machines[first].hangs = false;
        assert_eq!(
            (link.run(Duration::from_secs(3)), link.holder()),
            (Duration::ZERO, second)
        );
    }
}

#[test]
fn a_holder_keeps_the_address_until_another_has_it() {
    for (seed, fitness) in (0..20).zip([Fitness::Unfit, Fitness::Reluctant].into_iter().cycle()) {
        let mut link = Link::new(seed, 2);
        let first = link.holder();
        link.machines[first].fitness = fitness;
        assert_eq!(link.run(SKEW + 3 * STEP), Duration::ZERO);
        assert_eq!(link.holder(), 1 - first);
    }
}

#[test]
fn a_machine_that_is_alone_holds_the_address_unless_it_is_unfit() {
    let mut link = Link::new(0, 1);
    link.machines[0].fitness = Fitness::Reluctant;
    assert_eq!(link.run(Duration::from_secs(3)), Duration::ZERO);
    link.machines[0].fitness = Fitness::Unfit;
    link.run(DEAD + 2 * PERIOD);
    assert!(link.holders().is_empty());
}

#[test]
fn a_later_incarnation_takes_the_address_and_keeps_it_however_fit_it_is() {
    for seed in 0..20 {
        let mut link = Link::new(seed, 2);
        link.machines.push(Machine {
            incarnation: 1,
            fitness: Fitness::Reluctant,
            ..Machine::new(seed, 2, link.now)
        });
        link.run(Duration::from_secs(2));
        assert_eq!(
            (link.run(Duration::from_secs(3)), link.holder()),
            (Duration::ZERO, 2)
        );
    }
}

#[test]
fn strangers_and_recordings_neither_take_the_address_nor_stop_its_failover() {
    for (seed, heard) in (0..30).zip(
        [Heard::Unsigned, Heard::OtherCluster, Heard::Unproven]
            .into_iter()
            .cycle(),
    ) {
        let mut link = Link::new(seed, 3);
        let forged = |link: &mut Link| {
            let step = |_| {
                let claim = Claim {
                    address: ADDRESS,
                    fitness: Fitness::Fit,
                    rank: u64::MAX,
                };
                link.machines
                    .iter_mut()
                    .for_each(|machine| machine.election.hear(claim, heard, link.now));
                link.run(STEP)
            };
            (0..300).map(step).sum::<Duration>()
        };
        let first = link.holder();
        assert_eq!((forged(&mut link), link.holder()), (Duration::ZERO, first));
        link.machines[first].hangs = true;
        assert!(forged(&mut link) <= DEAD + SKEW + PROOF + STEP);
        assert_ne!(link.holder(), first);
    }
}

#[test]
fn another_cluster_leaves_the_address_to_the_one_that_has_it() {
    for seed in 0..20 {
        let mut link = Link::new(seed, 2);
        link.machines.push(Machine {
            cluster: 1,
            ..Machine::new(seed, 2, link.now)
        });
        assert_eq!(link.run(Duration::from_secs(3)), Duration::ZERO);
        let first = link.holder();
        link.machines[first].hangs = true;
        link.run(Duration::from_secs(20));
        assert_eq!(link.holder(), 1 - first);
    }
}

#[test]
fn the_address_has_one_holder_while_machines_are_upgraded_and_rolled_back() {
    for seed in 0..40 {
        let mut link = Link::new(seed, 3);
        link.machines
            .iter_mut()
            .for_each(|machine| machine.signs = false);
        for (number, signs) in [0, 1, 2, 2, 0, 1]
            .into_iter()
            .zip([true, true, true, false, false, false])
        {
            link.machines[number].fitness = Fitness::Unfit;
            // Where two take it at once, the neighbours may hear the loser last, until the winner's
            // next period.
            assert!(link.run(Duration::from_millis(700)) <= PERIOD, "{seed}");
            let holder = link.holder();
            link.machines[number] = Machine {
                signs,
                ..Machine::new(seed, number as u8, link.now)
            };
            assert_eq!(
                (link.run(Duration::from_secs(3)), link.holder()),
                (Duration::ZERO, holder),
                "{seed}"
            );
            link.machines[holder].hangs = true;
            link.run(Duration::from_secs(3));
            assert_ne!(link.holder(), holder);
            link.machines[holder].hangs = false;
            link.run(Duration::from_secs(3));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, ..ProptestConfig::default() })]

    #[test]
    fn after_any_faults_one_of_the_fittest_holds_the_address(
        seed: u8,
        faults in prop::collection::vec((0..4usize, 0..3usize, 0..3u8, prop::bool::weighted(0.2), 0..1500u64), 0..12),
    ) {
        let mut link = Link::new(seed, 5);
        // The fifth machine is never unfit.
        link.machines[4].fitness = Fitness::Reluctant;
        for (number, fitness, side, hangs, milliseconds) in faults {
            let machine = &mut link.machines[number];
            machine.fitness = [Fitness::Unfit, Fitness::Reluctant, Fitness::Fit][fitness];
            (machine.side, machine.hangs) = (side, hangs);
            link.run(Duration::from_millis(milliseconds));
        }
        link.machines.iter_mut().for_each(|machine| (machine.side, machine.hangs) = (0, false));
        link.run(Duration::from_secs(3));
        let fittest = link.machines.iter().map(|machine| machine.fitness).max();
        prop_assert_eq!(Some(link.machines[link.holder()].fitness), fittest);
        prop_assert_eq!(link.run(Duration::from_secs(2)), Duration::ZERO);
    }
}
