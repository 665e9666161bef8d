//! One volume, its pod, and three machines with a disk each.

use std::time::Duration;

use keelson_volumes::Volume;
use keelson_volumes::failover::Health;
use keelson_volumes::replica::{Grant, Holding, Proof, Record, Version};
use keelson_volumes::standby::SetAside;

pub const NAMES: [&str; 3] = ["a", "b", "c"];
/// A machine that is off counts as fenced after so many rounds.
const ROUNDS_TO_FENCE: u64 = 3;

/// Each bit is a write that a copy has.
pub type Data = u128;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Bug {
    VersionsAreIgnored,
    PodsAreNotHeld,
    SourceDoesNotWaitForPods,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Image {
    pub data: Data,
    pub generation: u64,
    pub version: Version,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub image: Option<Image>,
    pub copy: Option<(Data, Record)>,
    /// The whole copies that moves have delivered, each with its generation.
    pub arrived: Vec<(u64, Image)>,
    /// The node and the generation to which the image has been given up.
    pub left: Option<(usize, u64)>,
    pub converted: Option<Data>,
    pub snapshot: Option<Data>,
    pub set_aside: Data,
}

/// What a crash of the agent takes.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    pub proof: Option<Proof>,
    /// The primary has stored this update's version, and the standby has yet to commit it.
    pub update: Option<(Grant, Image, Option<u64>)>,
    /// This node has all data under this generation, and the image is fenced until it is given up.
    pub delivered: Option<(usize, u64)>,
    /// The operation is done on the disk, and not reported.
    pub has_operated: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Machine {
    pub disk: Disk,
    pub memory: Memory,
    pub runs_pod: bool,
    /// The rounds in which the machine is off.
    pub off: std::ops::Range<u64>,
    /// An empty disk replaces the failed one in this round.
    pub disk_failed_until: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Pod {
    pub node: Option<usize>,
    pub created: u64,
    pub is_deleted: bool,
}

#[derive(Clone, Debug, Default)]
pub struct World {
    pub bug: Option<Bug>,
    /// It counts as seconds.
    pub round: u64,
    /// The actor that comes next in this round.
    pub turn: usize,
    pub volume: Volume,
    pub is_directory: bool,
    pub wants_standby: bool,
    pub wants_snapshot: bool,
    /// The claim is deleted, and is undeleted in this round.
    pub released_until: u64,
    pub orders: Vec<(usize, SetAside)>,
    pub pod: Option<Pod>,
    pub machines: [Machine; 3],
    pub writes: u32,
    /// The last round in which the pod ran.
    pub last_run: u64,
    /// The writes that need not be kept.
    pub given_up: Data,
}

pub fn index(name: &str) -> usize {
    NAMES
        .iter()
        .position(|known| *known == name)
        .expect("all names are machines'")
}

impl Disk {
    pub fn all_data(&self) -> Data {
        let copies = [
            self.image.map(|it| it.data),
            self.copy.as_ref().map(|it| it.0),
            self.converted,
            self.snapshot,
        ];
        copies
            .into_iter()
            .flatten()
            .chain(self.arrived.iter().map(|it| it.1.data))
            .fold(self.set_aside, |all, it| all | it)
    }
}

impl World {
    pub fn now(&self) -> Duration {
        Duration::from_secs(self.round)
    }

    pub fn primary(&self) -> usize {
        index(&self.volume.node)
    }

    pub fn group(&self) -> &[Volume] {
        std::slice::from_ref(&self.volume)
    }

    pub fn is_on(&self, node: usize) -> bool {
        !self.machines[node].off.contains(&self.round)
    }

    pub fn has_disk(&self, node: usize) -> bool {
        self.is_on(node) && self.round >= self.machines[node].disk_failed_until
    }

    pub fn health(&self, node: usize) -> Health {
        let is_fenced =
            !self.is_on(node) && self.round >= self.machines[node].off.start + ROUNDS_TO_FENCE;
        if is_fenced {
            Health::Fenced
        } else {
            Health::Healthy
        }
    }

    pub fn has_pod(&self, node: usize) -> bool {
        self.pod.is_some_and(|pod| pod.node == Some(node))
    }

    pub fn holding(&self, node: usize) -> Holding {
        let Machine { disk, memory, .. } = &self.machines[node];
        let (record, image_generation) = (
            disk.copy.clone().map(|it| it.1),
            disk.image.map(|it| it.generation),
        );
        Holding {
            record,
            proof: memory.proof,
            image_generation,
        }
    }

    /// Writes the volume as the API server would. Returns true if that has changed it.
    pub fn write(&mut self, change: impl FnOnce(&mut Volume)) -> bool {
        let mut after = self.volume.clone();
        change(&mut after);
        let is_written = after != self.volume && self.volume.may_become(&after).is_ok();
        if is_written {
            self.volume = after;
        }
        is_written
    }

    /// Returns true if there was a pod that was not being deleted.
    pub fn evict(&mut self) -> bool {
        let bound = self.pod.as_mut().filter(|pod| pod.node.is_some());
        bound.is_some_and(|pod| !std::mem::replace(&mut pod.is_deleted, true))
    }

    /// The agent's connections end with it.
    pub fn crash_agent(&mut self, node: usize) {
        self.machines[node].memory = Memory::default();
        self.machines
            .iter_mut()
            .for_each(|machine| machine.memory.update = None);
    }

    /// A move's target answers for the volume from when it has confirmed its copy, so the source
    /// need not keep what is lost with that.
    pub fn replace_disk(&mut self, node: usize, disk: Disk) {
        let old = std::mem::replace(&mut self.machines[node].disk, disk);
        let confirmed = self.machines[self.primary()].memory.delivered;
        self.given_up |= old
            .arrived
            .iter()
            .find(|it| confirmed == Some((node, it.0)))
            .map_or(0, |it| it.1.data);
    }

    pub fn cut_power(&mut self, node: usize, rounds: u64) {
        self.crash_agent(node);
        self.machines[node].runs_pod = false;
        self.machines[node].off = self.round..self.round + rounds;
    }
}
