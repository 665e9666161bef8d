//! All state of a run, its clocks and its network.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use keelson_fencing::LeaseId;
use keelson_fencing::binding::Binding;
use keelson_fencing::holder::{Holder, Lease};
use keelson_fencing::takeover::Stage;
use keelson_fencing::voter::Ledger;
use keelson_grpc::promises::{Membership, Statement, Voter, VoterSet};
use keelson_volumes::Volume;
use keelson_volumes::replica::{Grant, Holding};
use keelson_volumes::standby::{Pair, SetAside};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// Any of them can become a voter.
pub const MACHINES: usize = 5;
pub const NAMES: [&str; MACHINES] = ["a", "b", "witness", "worker", "spare"];
/// These have the database's two volumes and their standbys. Both run the controllers, as two
/// leaders would.
pub const SERVERS: [usize; 2] = [0, 1];
pub const NODES: [usize; 3] = [0, 1, 3];
/// The identity of the pod with volumes. The other has none.
pub const DATABASE: usize = 0;
pub const MAX_LOSS: Duration = Duration::from_secs(50);
pub const TICK: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    OneVoterIsEnough,
    CountsFromReceipt,
    NoWaitAfterRevocation,
    OnlyTheAgentKills,
    RestartsWithoutLease,
    TrafficIsNotRefused,
    GuardForgetsItsLease,
    SilenceCountsAsFenced,
    AgeIsIgnored,
    OldPrimaryIsAccepted,
}

/// A fault that lasts for a while.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Condition {
    Off,
    Suspended,
    /// The clock stands still too.
    Paused,
    AgentHangs,
    GuardHangs,
    SlowDisk,
    StaleWatch,
    /// What the machine sends to this one is lost.
    Cut(usize),
    /// What it receives is late.
    SlowLink,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Pod {
    pub uid: u64,
    pub version: u64,
    pub identity: usize,
    pub node: usize,
    pub asks: bool,
    pub binding: Binding,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    pub version: u64,
    pub fence: Option<(Stage, BTreeSet<String>)>,
}

/// What the API has at one revision.
#[derive(Clone, Debug, Default)]
pub struct Objects {
    pub revision: u64,
    pub pods: [Option<Pod>; 2],
    pub nodes: [Node; MACHINES],
    pub volumes: Vec<Volume>,
    pub volume_versions: [u64; 2],
    pub set_aside: Vec<(String, SetAside)>,
}

impl Objects {
    pub fn pods_on(&self, node: usize) -> impl Iterator<Item = Pod> {
        self.pods
            .iter()
            .flatten()
            .copied()
            .filter(move |pod| pod.node == node)
    }

    pub fn has_pod(&self, uid: u64) -> bool {
        self.pods.iter().flatten().any(|pod| pod.uid == uid)
    }
}

pub enum Entry {
    Membership(Membership),
    Revocation(usize),
}

#[derive(Default)]
pub struct Machine {
    pub clock: Duration,
    pub rate: f64,
    pub conditions: Vec<(Condition, Duration)>,
    /// Until then its pods may outlive their lease, because it has just woken up.
    pub excused_until: Duration,
    /// Its clock stood still until then, so it underrates the age of a copy from before.
    pub paused_until: Duration,
    pub last_heartbeat: Duration,
    pub logged: usize,
    /// For each volume. The proofs in them are in memory.
    pub holdings: [Holding; 2],
    /// The true time at which the standby's copies were taken.
    pub copied_at: Duration,
    pub memory: Memory,
}

/// What a power cut takes.
#[derive(Default)]
pub struct Memory {
    pub applied: usize,
    /// `None` until the voter has caught up after its start.
    pub ledger: Option<Ledger>,
    /// The pods whose processes run, and those whose volumes are mounted.
    pub running: BTreeMap<u64, Pod>,
    pub mounted: BTreeSet<u64>,
    pub orders: BTreeMap<u64, LeaseId>,
    pub report: (Lease, BTreeMap<u64, LeaseId>),
    pub holder: Holder,
    pub agent_cache: Option<Rc<Objects>>,
    pub session: Option<Rc<Session>>,
    pub controller: Controller,
    /// It changes whenever a process restarts, which breaks the machine's connections.
    pub life: u64,
}

pub struct Session {
    pub primary: usize,
    pub grants: Vec<Grant>,
}

#[derive(Default)]
pub struct Controller {
    /// The caches of pods, Nodes and volumes are not of one revision.
    pub caches: Option<[Rc<Objects>; 3]>,
    pub statements: BTreeMap<usize, (Statement, Duration)>,
    pub seen: [(u64, Duration); MACHINES],
}

#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub faults: usize,
    pub killed: usize,
    pub replaced: usize,
    pub failovers: usize,
}

struct Message {
    due: Duration,
    /// The receiver and its life, or `None` for the API.
    to: Option<(usize, u64)>,
    deliver: Box<dyn FnOnce(&mut World)>,
}

pub struct World {
    /// The true time, which no machine can read.
    pub now: Duration,
    pub random: SmallRng,
    bug: Option<Bug>,
    pub machines: [Machine; MACHINES],
    pub log: Vec<Entry>,
    pub committed: usize,
    pub leader: Option<usize>,
    pub api: Rc<Objects>,
    messages: Vec<Message>,
    /// When the database has last acknowledged a write.
    pub last_write: Duration,
    pub violation: Option<String>,
    pub counts: Counts,
}

pub fn membership(index: usize, sets: &[&BTreeSet<u64>]) -> Membership {
    let set = |ids: &&BTreeSet<u64>| VoterSet {
        voters: ids
            .iter()
            .map(|&id| Voter {
                id,
                url: String::new(),
            })
            .collect(),
    };
    Membership {
        cluster_id: 0,
        index: index as u64,
        sets: sets.iter().map(set).collect(),
    }
}

pub fn machine_named(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .expect("all names are machines'")
}

impl World {
    pub fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut random = SmallRng::seed_from_u64(seed);
        let mut machines: [Machine; MACHINES] = std::array::from_fn(|_| Machine {
            rate: random.random_range(0.95..1.05),
            logged: 1,
            ..Machine::default()
        });
        machines[0]
            .holdings
            .iter_mut()
            .for_each(|holding| holding.image_generation = Some(0));
        let members = vec!["data".to_owned(), "log".to_owned()];
        let pair = Some(Pair {
            id: String::new(),
            node: NAMES[1].to_owned(),
            members: members.clone(),
        });
        let volume = |name| Volume {
            name,
            node: NAMES[0].to_owned(),
            pair: pair.clone(),
            ..Volume::default()
        };
        World {
            now: Duration::ZERO,
            random,
            bug,
            machines,
            log: vec![Entry::Membership(membership(
                1,
                &[&BTreeSet::from([0, 1, 2])],
            ))],
            committed: 1,
            leader: None,
            api: Rc::new(Objects {
                volumes: members.into_iter().map(volume).collect(),
                ..Objects::default()
            }),
            messages: Vec::new(),
            last_write: Duration::ZERO,
            violation: None,
            counts: Counts::default(),
        }
    }

    pub fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub fn chance(&mut self, probability: f64) -> bool {
        self.random.random_bool(probability)
    }

    pub fn memory(&mut self, machine: usize) -> &mut Memory {
        &mut self.machines[machine].memory
    }

    pub fn suffers(&self, machine: usize, condition: Condition) -> bool {
        self.machines[machine]
            .conditions
            .iter()
            .any(|(known, _)| *known == condition)
    }

    pub fn is_active(&self, machine: usize) -> bool {
        let mut conditions = self.machines[machine].conditions.iter();
        !conditions.any(|(known, _)| {
            matches!(
                known,
                Condition::Off | Condition::Suspended | Condition::Paused
            )
        })
    }

    pub fn are_linked(&self, one: usize, other: usize) -> bool {
        let sends = |from, to| self.is_active(from) && !self.suffers(from, Condition::Cut(to));
        sends(one, other) && sends(other, one)
    }

    /// Returns the API's objects as they are now, if the machine reaches them.
    pub fn read(&self, machine: usize) -> Option<Rc<Objects>> {
        self.are_linked(machine, self.leader?)
            .then(|| self.api.clone())
    }

    /// The same, if the machine's watch delivers just now.
    pub fn watch(&mut self, machine: usize) -> Option<Rc<Objects>> {
        self.read(machine)
            .filter(|_| !self.suffers(machine, Condition::StaleWatch) && self.chance(0.7))
    }

    /// Returns the objects for a change, with their revision raised.
    pub fn change(&mut self) -> &mut Objects {
        let objects = Rc::make_mut(&mut self.api);
        objects.revision += 1;
        objects
    }

    /// Sends a request to the API. It may be lost, or arrive long after its sender has crashed.
    pub fn write(&mut self, from: usize, request: impl FnOnce(&mut World) + 'static) {
        if self.read(from).is_some() && self.chance(0.95) {
            let delay = if self.chance(0.05) {
                self.random.random_range(0..80) * TICK
            } else {
                Duration::ZERO
            };
            self.messages.push(Message {
                due: self.now + delay,
                to: None,
                deliver: Box::new(request),
            });
        }
    }

    pub fn send(&mut self, from: usize, to: usize, deliver: impl FnOnce(&mut World) + 'static) {
        if self.suffers(from, Condition::Cut(to)) || self.suffers(to, Condition::Off) {
            return;
        }
        let ticks = if self.suffers(to, Condition::SlowLink) {
            self.random.random_range(10..60)
        } else {
            0
        };
        let to = Some((to, self.memory(to).life));
        self.messages.push(Message {
            due: self.now + ticks * TICK,
            to,
            deliver: Box::new(deliver),
        });
    }

    /// Advances the clocks, ends the faults that are over, and delivers the messages that are due.
    pub fn tick(&mut self) {
        self.now += TICK;
        for index in 0..MACHINES {
            let elapsed = if self.suffers(index, Condition::Paused) {
                Duration::ZERO
            } else {
                TICK
            };
            let machine = &mut self.machines[index];
            machine.clock += elapsed.mul_f64(machine.rate);
            machine.conditions.retain(|(_, until)| self.now < *until);
        }
        for message in std::mem::take(&mut self.messages) {
            match message.to {
                Some((to, life)) if self.memory(to).life != life => {}
                _ if self.now < message.due => self.messages.push(message),
                Some((to, _)) if !self.is_active(to) => self.messages.push(message),
                None if self.leader.is_none() => {}
                _ => (message.deliver)(self),
            }
        }
    }
}
