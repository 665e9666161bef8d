//! One reading of all that pods can use up: the machine, the pods' cgroup, and each disk to which
//! they write.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use keelson_process::BoxError;
use keelson_questions::findings;
use nodeagent_host::machine::pressure::{Level, Readings, Resource, Shortage};
use nodeagent_host::machine::thresholds::Thresholds;
use nodeagent_host::untrusted::blocking_within;
use nodeagent_pods::context::Context;

/// A disk that hangs delays the reading of memory by no more.
const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The machine, and the disk of the agent's directory: upstream's nodefs.
    Node,
    /// The memory of the `kubepods` cgroup.
    Pods,
    /// The disk of images and writable layers: upstream's imagefs.
    Images,
    /// The disk of the containers' logs.
    Logs,
}

#[derive(Clone, Copy, Debug)]
pub struct Finding {
    pub source: Source,
    pub shortage: Shortage,
}

impl Finding {
    /// Upstream's name for it.
    pub fn signal(&self) -> &'static str {
        match (self.shortage.resource, self.source) {
            (Resource::Memory, Source::Pods) => "allocatableMemory.available",
            (Resource::Memory, _) => "memory.available",
            (Resource::Disk, Source::Node) => "nodefs.available",
            (Resource::Disk, _) => "imagefs.available",
            (Resource::Inodes, Source::Node) => "nodefs.inodesFree",
            (Resource::Inodes, _) => "imagefs.inodesFree",
            (Resource::Pids, _) => "pid.available",
        }
    }
}

/// Which of a pod's files count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Files {
    pub volumes: bool,
    pub layers: bool,
    pub logs: bool,
}

impl Files {
    pub const ALL: Files = Files {
        volumes: true,
        layers: true,
        logs: true,
    };
}

struct Reading {
    source: Source,
    /// The device of a disk.
    device: Option<u64>,
    levels: Readings,
}

/// A source that could not be read is absent, and no pod is evicted for it.
pub struct Survey(Vec<Reading>);

impl Survey {
    /// `pods` is the memory of the pods' cgroup, if that has a limit.
    pub async fn take(context: &Context, pods: Option<Level>) -> io::Result<Survey> {
        let (root, runtime) = (&context.node.root_dir, &context.runtime);
        let images = async {
            let directory = tokio::time::timeout(TIMEOUT, runtime.image_directory()).await??;
            read_disk(Source::Images, directory).await
        };
        let disks = tokio::join!(images, read_disk(Source::Logs, runtime.log_directory()));
        let (device, levels) = (Some(root.metadata()?.dev()), Readings::read(root)?);
        let mut all = vec![Reading {
            source: Source::Node,
            device,
            levels,
        }];
        let levels = Readings {
            memory: pods.unwrap_or_default(),
            ..Readings::default()
        };
        all.push(Reading {
            source: Source::Pods,
            device: None,
            levels,
        });
        for disk in <[_; 2]>::from(disks) {
            all.extend(
                disk.inspect_err(|error| tracing::warn!(%error, "cannot tell how full a disk is")),
            );
        }
        Ok(Survey(all))
    }

    fn device(&self, source: Source) -> Option<u64> {
        self.0
            .iter()
            .find(|reading| reading.source == source)?
            .device
    }

    pub fn findings(&self, thresholds: &Thresholds) -> Vec<Finding> {
        let mut findings = Vec::new();
        for &Reading {
            source,
            device,
            levels,
        } in &self.0
        {
            let thresholds = match source {
                Source::Node | Source::Pods => Thresholds {
                    image_disk_available: None,
                    image_inodes_free: None,
                    ..*thresholds
                },
                Source::Logs
                    if [Source::Node, Source::Images]
                        .map(|other| self.device(other))
                        .contains(&device) =>
                {
                    continue;
                }
                Source::Images | Source::Logs => Thresholds {
                    disk_available: None,
                    inodes_free: None,
                    ..*thresholds
                },
            };
            findings.extend(
                levels
                    .shortages(&thresholds)
                    .into_iter()
                    .map(|shortage| Finding { source, shortage }),
            );
        }
        findings
    }

    /// Adds how much of the resource there is, by which `keelson why` tells a mistaken threshold
    /// from a real shortage.
    pub fn describe(&self, finding: &Finding) -> findings::Shortage {
        let Shortage {
            resource,
            threshold,
            available,
        } = finding.shortage;
        let levels = self
            .0
            .iter()
            .find(|it| it.source == finding.source)
            .map(|it| it.levels)
            .unwrap_or_default();
        let (resource, level) = match resource {
            Resource::Memory if finding.source == Source::Pods => {
                (findings::Resource::PodMemory, levels.memory)
            }
            Resource::Memory => (findings::Resource::Memory, levels.memory),
            Resource::Disk => (findings::Resource::Disk, levels.disk),
            Resource::Inodes => (findings::Resource::Inodes, levels.inodes),
            Resource::Pids => (findings::Resource::Pids, levels.pids),
        };
        findings::Shortage {
            resource,
            signal: finding.signal().to_owned(),
            threshold,
            available,
            capacity: level.whole,
        }
    }

    /// The files on all disks that are `short`. Devices may share their space, as the subvolumes of
    /// Btrfs do.
    pub fn files_on(&self, short: impl Iterator<Item = Source>) -> Files {
        let devices: Vec<u64> = short.filter_map(|source| self.device(source)).collect();
        let counts = |source| {
            self.device(source)
                .is_some_and(|device| devices.contains(&device))
        };
        // Without the layers, the wrong pod might be chosen.
        let layers = counts(Source::Images) || self.device(Source::Images).is_none();
        Files {
            volumes: counts(Source::Node),
            layers,
            logs: counts(Source::Logs),
        }
    }
}

async fn read_disk(source: Source, directory: &Path) -> Result<Reading, BoxError> {
    let path = directory.to_owned();
    let read = move || -> io::Result<Reading> {
        // Somebody may have removed the directory of the logs.
        let path = path.ancestors().find(|path| path.exists()).unwrap_or(&path);
        Ok(Reading {
            source,
            device: Some(path.metadata()?.dev()),
            levels: Readings::of_disk(path)?,
        })
    };
    Ok(blocking_within(
        &format!("the disk of {}", directory.display()),
        TIMEOUT,
        read,
    )
    .await??)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_disk_has_its_threshold_and_only_the_files_on_it_count() {
        use Source::{Images, Logs, Node};
        let thresholds = ["nodefs.available<10%", "imagefs.available<15%"].map(str::to_owned);
        let thresholds = Thresholds::parse(&thresholds).expect("thresholds");
        // The device and the free percentage of the three disks.
        for (disks, short, [volumes, layers, logs]) in [
            ([(1, 12), (1, 12), (1, 12)], vec![Images], [true; 3]),
            ([(1, 12), (2, 50), (1, 12)], vec![], [false; 3]),
            ([(1, 5), (2, 50), (1, 5)], vec![Node], [true, false, true]),
            (
                [(1, 50), (2, 12), (1, 50)],
                vec![Images],
                [false, true, false],
            ),
            (
                [(1, 50), (1, 50), (3, 12)],
                vec![Logs],
                [false, false, true],
            ),
        ] {
            let readings =
                [Node, Images, Logs]
                    .into_iter()
                    .zip(disks)
                    .map(|(source, (device, free))| {
                        let levels = Readings {
                            disk: Level { free, whole: 100 },
                            ..Readings::default()
                        };
                        Reading {
                            source,
                            device: Some(device),
                            levels,
                        }
                    });
            let survey = Survey(readings.collect());
            assert_eq!(
                survey
                    .findings(&thresholds)
                    .iter()
                    .map(|found| found.source)
                    .collect::<Vec<_>>(),
                short
            );
            assert_eq!(
                survey.files_on(short.into_iter()),
                Files {
                    volumes,
                    layers,
                    logs
                },
                "{disks:?}"
            );
        }
    }
}
