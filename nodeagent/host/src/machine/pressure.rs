//! When the node is short of memory, disk, inodes or process ids.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use super::readings::{Disk, inodes, meminfo, pids};
pub use super::thresholds::{Amount, Thresholds};

/// Which conditions hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: bool,
    pub disk: bool,
    pub pids: bool,
}

impl Pressure {
    pub fn of(shortages: &[Shortage]) -> Pressure {
        let has = |resource| {
            shortages
                .iter()
                .any(|shortage| shortage.resource == resource)
        };
        Pressure {
            memory: has(Resource::Memory),
            disk: has(Resource::Disk) || has(Resource::Inodes),
            pids: has(Resource::Pids),
        }
    }

    /// The names of the node's conditions.
    pub fn conditions(self) -> Vec<&'static str> {
        let all = [
            ("MemoryPressure", self.memory),
            ("DiskPressure", self.disk),
            ("PIDPressure", self.pids),
        ];
        all.into_iter()
            .filter(|(_, holds)| *holds)
            .map(|(name, _)| name)
            .collect()
    }
}

/// What pods can use up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Disk,
    Inodes,
    Pids,
}

impl Resource {
    /// Upstream's name for it, in requests as in messages.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Memory => "memory",
            Resource::Disk => "ephemeral-storage",
            Resource::Inodes => "inodes",
            Resource::Pids => "pids",
        }
    }
}

/// Less of something is free than has to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub resource: Resource,
    pub threshold: u64,
    pub available: u64,
}

/// What is free of something, and how much of it there is; nothing of what has no bound.
#[derive(Clone, Copy, Debug, Default)]
pub struct Level {
    pub free: u64,
    pub whole: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Readings {
    pub memory: Level,
    pub disk: Level,
    pub inodes: Level,
    pub pids: Level,
}

impl Readings {
    /// `root` lies on the disk that counts.
    pub fn read(root: &Path) -> io::Result<Readings> {
        let (used_pids, all_pids) = pids()?;
        Ok(Readings {
            memory: Level {
                free: meminfo("MemAvailable")?,
                whole: meminfo("MemTotal")?,
            },
            pids: Level {
                free: all_pids.saturating_sub(used_pids),
                whole: all_pids,
            },
            ..Readings::of_disk(root)?
        })
    }

    /// Only the space and the inodes of the disk that `path` lies on.
    pub fn of_disk(path: &Path) -> io::Result<Readings> {
        let (disk, (free, whole)) = (Disk::read(path)?, inodes(path)?);
        let disk = Level {
            free: disk.available,
            whole: disk.capacity,
        };
        Ok(Readings {
            disk,
            inodes: Level { free, whole },
            ..Readings::default()
        })
    }

    /// Returns the shortages in the order in which they are handled. Memory comes first, because
    /// running out of it kills soonest.
    pub fn shortages(&self, thresholds: &Thresholds) -> Vec<Shortage> {
        let all = [
            (Resource::Memory, self.memory, thresholds.memory_available),
            (Resource::Disk, self.disk, thresholds.disk_available),
            (Resource::Inodes, self.inodes, thresholds.inodes_free),
            (Resource::Disk, self.disk, thresholds.image_disk_available),
            (Resource::Inodes, self.inodes, thresholds.image_inodes_free),
            (Resource::Pids, self.pids, thresholds.pid_available),
        ];
        let short = |(resource, level, amount): (Resource, Level, Option<Amount>)| {
            let threshold = amount?.of(level.whole);
            let is_short = level.whole > 0 && level.free < threshold;
            is_short.then_some(Shortage {
                resource,
                threshold,
                available: level.free,
            })
        };
        all.into_iter().filter_map(short).collect()
    }
}

/// Which conditions hold at this moment; `root` lies on the disk that counts.
pub fn read(root: &Path, thresholds: &Thresholds) -> io::Result<Pressure> {
    Ok(Pressure::of(&Readings::read(root)?.shortages(thresholds)))
}

/// Conditions hold on for a while after their cause is gone: pods that came back at once would
/// bring it back.
#[derive(Debug)]
pub struct Lasting {
    period: Duration,
    /// When memory, disk and process ids were last short.
    seen: [Option<Instant>; 3],
}

impl Lasting {
    pub fn new(period: Duration) -> Lasting {
        Lasting {
            period,
            seen: [None; 3],
        }
    }

    pub fn evaluate(&mut self, short: Pressure, now: Instant) -> Pressure {
        let [memory, disk, pids] =
            [(0, short.memory), (1, short.disk), (2, short.pids)].map(|(index, is_short)| {
                if is_short {
                    self.seen[index] = Some(now);
                }
                is_short
                    || self.seen[index].is_some_and(|seen| now.duration_since(seen) < self.period)
            });
        Pressure { memory, disk, pids }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_thresholds_nothing_is_short() {
        let readings = Readings::read(Path::new("/")).expect("readings");
        assert_eq!(readings.shortages(&Thresholds::default()), []);
    }

    #[test]
    fn memory_is_the_first_of_what_is_short() {
        let texts = [
            "pid.available<10%",
            "nodefs.inodesFree<5%",
            "imagefs.available<15%",
            "memory.available<100Mi",
        ];
        let thresholds = Thresholds::parse(&texts.map(str::to_owned)).expect("thresholds");
        let level = |free, whole| Level { free, whole };
        let readings = Readings {
            memory: level(50 << 20, 1 << 30),
            disk: level(14, 100),
            inodes: level(0, 0),
            pids: level(9, 100),
        };
        let shortages = readings.shortages(&thresholds);
        let named: Vec<_> = shortages
            .iter()
            .map(|one| (one.resource.name(), one.threshold, one.available))
            .collect();
        assert_eq!(
            named,
            [
                ("memory", 100 << 20, 50 << 20),
                ("ephemeral-storage", 15, 14),
                ("pids", 10, 9)
            ]
        );
        assert_eq!(
            Pressure::of(&shortages).conditions(),
            ["MemoryPressure", "DiskPressure", "PIDPressure"]
        );
    }

    #[test]
    fn a_condition_outlasts_its_cause() {
        let mut lasting = Lasting::new(Duration::from_secs(300));
        let (begin, short) = (
            Instant::now(),
            Pressure {
                memory: true,
                ..Pressure::default()
            },
        );
        let after = |seconds| begin + Duration::from_secs(seconds);
        assert_eq!(
            lasting.evaluate(Pressure::default(), begin),
            Pressure::default()
        );
        assert_eq!(lasting.evaluate(short, after(10)), short);
        assert_eq!(lasting.evaluate(Pressure::default(), after(309)), short);
        assert_eq!(
            lasting.evaluate(Pressure::default(), after(310)),
            Pressure::default()
        );
    }
}
