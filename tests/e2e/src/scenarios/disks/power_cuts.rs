//! A machine whose whole root loses its page cache at seeded moments, while it does all that writes
//! to a disk. Afterwards it has to come up by itself, with everything that it had acknowledged.
//!
//! A seed gives the file system, the work, the moments and the files that are written back before a
//! cut. How far the machine has come by a moment is not repeatable, so a failure keeps the disk.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keelson_harness::{Disk, FileSystem, Installed, Machine, Result, eventually, self_checking};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::{
    DEFAULT, Site, claim, claims, create, get, in_pod, kept_disk, mount, new_disk, pod, post,
    prepare, start, warnings,
};
use crate::scenarios::operations::call;

const NODE: &str = "node-1";
/// Older pods are deleted, also under cuts.
const PODS_KEPT: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Chore {
    RenewCertificates,
    ChangeCa,
    RotateEncryption,
    RotateSigning,
    Backup,
    LoadImage,
    Upgrade,
}

const CHORES: [Chore; 7] = [
    Chore::RenewCertificates,
    Chore::ChangeCa,
    Chore::RotateEncryption,
    Chore::RotateSigning,
    Chore::Backup,
    Chore::LoadImage,
    Chore::Upgrade,
];

/// What the machine has said was done.
#[derive(Clone, Debug)]
enum Acknowledged {
    /// A ConfigMap or a Secret that has its own name in it.
    Object(String),
    /// With its image. It has written its name to its volume.
    Pod(String, String),
    Backup(String),
    Loaded(String),
}

/// A cut in the first `up`, and then one just after a pod has started from a new image.
pub fn a_few(seed: u64) -> Result<()> {
    run(&Site::new()?, seed, 1)
}

pub fn many() -> Result<()> {
    let (site, cuts) = (
        Site::new()?,
        std::env::var("CUTS").map_or(Ok(7), |cuts| cuts.parse())?,
    );
    super::seeds()?.try_for_each(|seed| run(&site, seed, cuts))
}

fn run(site: &Site, seed: u64, cuts: usize) -> Result<()> {
    let machine = site.fleet.machine(&format!("cut{seed}"))?;
    let file_system = if seed.is_multiple_of(2) {
        FileSystem::Ext4
    } else {
        FileSystem::Xfs
    };
    let disk = new_disk(&machine, file_system, has_tmpfs(seed))?;
    let random = StdRng::seed_from_u64(seed);
    let mut trial = Trial {
        site,
        machine,
        disk,
        seed,
        random,
        acknowledged: Vec::new(),
        installed: None,
    };
    let outcome = trial
        .first_start()
        .and_then(|()| (0..cuts).try_for_each(|number| trial.round(number)));
    let Err(error) = outcome else {
        println!(
            "seed {seed}: {} cuts on {file_system:?}, {} acknowledgements held",
            cuts + 1,
            trial.acknowledged.len()
        );
        return Ok(());
    };
    let logs = trial
        .machine
        .within(|| Ok(trial.machine.cluster.log_tails()))
        .unwrap_or_default();
    trial.machine.power_cut()?;
    let kept = kept_disk(&format!("cut-{seed}"));
    trial.disk.copy_to(&kept)?;
    Err(format!(
        "seed {seed} on {file_system:?}: {error}\nthe disk is kept in {}\n{logs}",
        kept.display()
    )
    .into())
}

fn has_tmpfs(seed: u64) -> bool {
    matches!(seed % 4, 0 | 3)
}

struct Trial<'a> {
    site: &'a Site,
    machine: Machine,
    disk: Disk,
    seed: u64,
    random: StdRng,
    acknowledged: Vec<Acknowledged>,
    /// The binaries of the last upgrade that was begun.
    installed: Option<Installed>,
}

/// What the workers of a round share.
struct Work<'a> {
    site: &'a Site,
    machine: &'a Machine,
    /// Makes names unique.
    prefix: String,
    /// `None` from the moment of the cut: what is said after it does not count.
    acknowledged: Mutex<Option<Vec<Acknowledged>>>,
    is_over: AtomicBool,
}

impl Trial<'_> {
    fn first_start(&mut self) -> Result<()> {
        // The files of a new cluster are written in the first moments, and the rest takes seconds.
        let files = [
            "etc/keelson",
            "etc/keelson/pki/ca.crt",
            "etc/keelson/pki/sa.key",
            "var/log/keelson/apiserver.log",
        ];
        let stage = self.random.random_range(0..files.len());
        let awaited = self.machine.cluster.root().join(files[stage]);
        let delay =
            Duration::from_millis(self.random.random_range(0..[100, 300, 2000, 6000][stage]));
        let machine = &self.machine;
        std::thread::scope(|scope| {
            scope.spawn(|| start(machine, "up"));
            let begun = machine.within(|| eventually("`up` has begun", || Ok(awaited.metadata()?)));
            std::thread::sleep(delay);
            begun.and(cut(machine, &self.disk, &mut self.random))
        })?;
        self.reboot()
            .map_err(|error| format!("cut {delay:?} after {}: {error}", awaited.display()))?;
        prepare(&self.machine)?;
        claims::contest(&self.machine)
    }

    fn round(&mut self, number: usize) -> Result<()> {
        let chore = CHORES[(self.seed as usize + number) % CHORES.len()];
        if chore == Chore::Upgrade {
            // As a package does, this takes those of an earlier upgrade away.
            self.installed = Some(Installed::new()?);
        }
        // Either just after an acknowledgement, when most is unsynced, or at any time.
        let awaited: fn(&Acknowledged) -> bool = match if number == 0 {
            0
        } else {
            self.random.random_range(0..3)
        } {
            0 => |it| matches!(it, Acknowledged::Pod(..)),
            _ => |it| matches!(it, Acknowledged::Object(_)),
        };
        let longest = *[1, 300, 3000, 10_000]
            .choose(&mut self.random)
            .ok_or("there is a choice")?;
        let delay = Duration::from_millis(
            self.random
                .random_range(0..if number == 0 { 1 } else { longest }),
        );
        let doomed = self.forget_old_pods();
        let work = Work {
            site: self.site,
            machine: &self.machine,
            prefix: format!("s{}-r{number}", self.seed),
            acknowledged: Mutex::new(Some(Vec::new())),
            is_over: false.into(),
        };
        let acknowledged = std::thread::scope(|scope| {
            scope.spawn(|| work.repeat(Work::write_object));
            scope.spawn(|| work.repeat(Work::start_pod));
            scope.spawn(|| {
                work.repeat(|work, name| work.chore(chore, name, self.installed.as_ref()))
            });
            scope.spawn(|| doomed.iter().for_each(|name| work.delete(name)));
            let progress = eventually("the machine acknowledges something", || {
                let acknowledged = work.acknowledged.lock().expect("no worker panics");
                if acknowledged.iter().flatten().any(awaited) {
                    Ok(())
                } else {
                    Err(format!("during {chore:?}").into())
                }
            });
            std::thread::sleep(delay);
            let acknowledged = work
                .acknowledged
                .lock()
                .expect("no worker panics")
                .take()
                .unwrap_or_default();
            work.is_over.store(true, Ordering::Relaxed);
            progress
                .and(cut(&self.machine, &self.disk, &mut self.random))
                .map(|()| acknowledged)
        })?;
        let news = self.acknowledged.len();
        self.acknowledged.extend(acknowledged);
        let checked = self.reboot().and_then(|()| self.check(news, chore));
        checked
            .map_err(|error| format!("cut {number}, after {delay:?} of {chore:?}: {error}").into())
    }

    /// Returns the names of all pods but the last that were acknowledged.
    fn forget_old_pods(&mut self) -> Vec<String> {
        let name = |it: &Acknowledged| {
            if let Acknowledged::Pod(name, _) = it {
                Some(name.clone())
            } else {
                None
            }
        };
        let kept: Vec<String> = self
            .acknowledged
            .iter()
            .rev()
            .filter_map(name)
            .take(PODS_KEPT)
            .collect();
        self.acknowledged
            .retain(|it| name(it).is_none_or(|name| kept.contains(&name)));
        let pods = get(&self.machine, "pods").unwrap_or_default();
        let names = pods["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|pod| pod["metadata"]["name"].as_str());
        names
            .map(str::to_owned)
            .filter(|name| !kept.contains(name))
            .collect()
    }

    fn reboot(&mut self) -> Result<()> {
        self.machine.power_cut()?;
        self.site.fleet.boot(&mut self.machine)?;
        mount(&self.machine, &self.disk, has_tmpfs(self.seed))?;
        match &self.installed {
            Some(installed) => installed.keelson(&self.machine, "up").map(drop),
            None => start(&self.machine, "up").map(drop),
        }
    }

    /// What is slow to check is checked once, from `news` on.
    fn check(&self, news: usize, chore: Chore) -> Result<()> {
        let machine = &self.machine;
        let lists = [
            ("configmaps", get(machine, "configmaps")?),
            ("secrets", get(machine, "secrets")?),
        ];
        for (index, acknowledged) in self.acknowledged.iter().enumerate() {
            match acknowledged {
                Acknowledged::Object(path) => {
                    let is_it = |kind: &str, object: &serde_json::Value| {
                        let name = object["metadata"]["name"].as_str().unwrap_or_default();
                        *path == format!("{kind}/{name}") && object["data"].get(name).is_some()
                    };
                    let has = |(kind, list): &(&str, serde_json::Value)| {
                        list["items"]
                            .as_array()
                            .is_some_and(|items| items.iter().any(|object| is_it(kind, object)))
                    };
                    lists
                        .iter()
                        .any(has)
                        .then_some(())
                        .ok_or_else(|| format!("{path} is lost"))?;
                }
                Acknowledged::Pod(name, _) => {
                    let written = eventually(&format!("{name} runs"), || {
                        in_pod(machine, name, "cat /data/name")
                    })?;
                    (written == *name)
                        .then_some(())
                        .ok_or_else(|| format!("the volume of {name} has {written:?}"))?;
                }
                Acknowledged::Backup(file) if index >= news => {
                    drop(machine.shell(&keelson(&format!("backup verify {file}"))?)?)
                }
                Acknowledged::Loaded(image) if index >= news => {
                    let name = image.replace(':', "-");
                    create(machine, "persistentvolumeclaims", &claim(&name))?;
                    create(machine, "pods", &pod(&name, image, NODE))?;
                    eventually(&format!("{image} runs"), || in_pod(machine, &name, "true"))?;
                }
                _ => {}
            }
        }
        self.check_pods_and_warnings()?;
        claims::check(machine)?;
        if matches!(chore, Chore::RotateEncryption | Chore::RotateSigning) {
            // One that was cut short goes on.
            machine.keelson(
                "keys",
                &[
                    "rotate",
                    if chore == Chore::RotateSigning {
                        "signing"
                    } else {
                        "encryption"
                    },
                ],
            )?;
        }
        eventually("nothing is wrong", || machine.keelson("status", &[])).map(drop)
    }

    /// Also the pods that the cut has met half way.
    fn check_pods_and_warnings(&self) -> Result<()> {
        let leases = self
            .machine
            .cluster
            .root()
            .join("var/lib/keelson/nodes")
            .join(NODE)
            .join("cni/state/addresses/bridge");
        eventually("all pods run, and no other address is taken", || {
            let pods = get(&self.machine, "pods")?["items"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            for name in pods
                .iter()
                .filter_map(|pod| pod["metadata"]["name"].as_str())
            {
                in_pod(&self.machine, name, "true")?;
            }
            let taken = self.machine.shell(&format!(
                "ls {} 2>/dev/null | grep -c '^[0-9]' || true",
                leases.display()
            ))?;
            if taken.trim().parse() == Ok(pods.len()) {
                Ok(())
            } else {
                Err(format!("{} pods, {taken} leases", pods.len()).into())
            }
        })?;
        let images = self.acknowledged.iter().filter_map(|it| match it {
            Acknowledged::Pod(_, image) | Acknowledged::Loaded(image) => {
                Some(format!("{image}\\\""))
            }
            _ => None,
        });
        let images: Vec<String> = images.collect();
        // Repairs are for worse than a power cut.
        let is_of_a_repair = |warning: &String| {
            ["ContainerRuntimeReset", "VolumeDataLost"]
                .iter()
                .any(|reason| warning.starts_with(reason))
                || warning.starts_with("ImageDamaged")
                    && images.iter().any(|image| warning.contains(image))
        };
        warnings(&self.machine)?
            .into_iter()
            .find(is_of_a_repair)
            .map_or(Ok(()), |warning| Err(warning.into()))
    }
}

fn keelson(words: &str) -> Result<String> {
    Ok(format!(
        "'{}' {words}",
        keelson_harness::program("keelson")?.display()
    ))
}

/// Before it, the kernel has written back none of the files, some, or all.
fn cut(machine: &Machine, disk: &Disk, random: &mut StdRng) -> Result<()> {
    let share = [0.0, 0.0, 0.3, 1.0][random.random_range(0..4)];
    // How many files there are must not change what else the seed gives.
    let mut chooser = StdRng::seed_from_u64(random.random());
    let cut = machine.within(|| {
        if share > 0.0 {
            disk.write_back(|_| chooser.random_bool(share))?;
        }
        disk.cut()
    });
    machine.halt().and(cut)
}

impl Work<'_> {
    /// A step may fail, as when the CA changes under it. Only what it acknowledges counts.
    fn repeat(&self, step: impl Fn(&Self, &str) -> Result<()>) {
        for number in (0..).take_while(|_| !self.is_over.load(Ordering::Relaxed)) {
            if step(self, &format!("{}-{number}", self.prefix)).is_err() {
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }

    fn acknowledge(&self, what: Acknowledged) {
        self.acknowledged
            .lock()
            .expect("no worker panics")
            .iter_mut()
            .for_each(|all| all.push(what.clone()));
    }

    fn write_object(&self, name: &str) -> Result<()> {
        let kind = if name.ends_with(['0', '5']) {
            "secrets"
        } else {
            "configmaps"
        };
        post(
            self.machine,
            kind,
            json!({ "metadata": { "name": name }, "data": { name: "d29yZA==" } }),
        )?;
        self.acknowledge(Acknowledged::Object(format!("{kind}/{name}")));
        // A rotation has to rewrite all Secrets.
        std::thread::sleep(Duration::from_millis(30));
        Ok(())
    }

    fn start_pod(&self, name: &str) -> Result<()> {
        let image = self.site.push(name)?;
        post(self.machine, "persistentvolumeclaims", claim(name))?;
        post(self.machine, "pods", pod(name, &image, NODE))?;
        // As a database does it: only this file and its name.
        let write = format!("echo {name} >/data/name; sync /data/name /data");
        eventually("the pod runs", || {
            match self.is_over.load(Ordering::Relaxed) {
                true => Ok(String::new()),
                false
                    if get(self.machine, &format!("pods/{name}"))?["status"]["phase"]
                        == "Running" =>
                {
                    in_pod(self.machine, name, &write)
                }
                false => Err("it is pending".into()),
            }
        })?;
        self.acknowledge(Acknowledged::Pod(name.to_owned(), image));
        Ok(())
    }

    fn delete(&self, name: &str) {
        for kind in ["pods", "persistentvolumeclaims"] {
            // What stays is deleted in the next round.
            if call(
                self.machine,
                "DELETE",
                &format!("{DEFAULT}/{kind}/{name}"),
                None,
            )
            .is_err()
            {
                return;
            }
        }
    }

    fn chore(&self, chore: Chore, name: &str, installed: Option<&Installed>) -> Result<()> {
        let machine = self.machine;
        match chore {
            Chore::RenewCertificates => machine.keelson("certs", &["renew"]).map(drop),
            Chore::ChangeCa => {
                // The cut before may have come between any two.
                let steps =
                    ["add", "switch", "retire"].map(|step| machine.keelson("certs", &["ca", step]));
                steps.into_iter().try_for_each(|step| step.map(drop))
            }
            Chore::RotateEncryption => machine.keelson("keys", &["rotate", "encryption"]).map(drop),
            Chore::RotateSigning => machine
                .keelson("keys", &["rotate", "signing"])
                .and(machine.keelson("keys", &["retire", "--now"]))
                .map(drop),
            Chore::Backup => {
                let file = machine
                    .cluster
                    .root()
                    .join(format!("backups/{name}"))
                    .display()
                    .to_string();
                machine
                    .keelson("backup", &[&file, "--no-volumes", "--unencrypted"])
                    .map(|_| self.acknowledge(Acknowledged::Backup(file)))
            }
            Chore::LoadImage => {
                let (archive, image) = (tempfile::NamedTempFile::new()?, format!("loaded:{name}"));
                std::fs::write(&archive, self_checking(&image)?.as_docker_saves_it(&image)?)?;
                machine.keelson("images", &["load", &archive.path().display().to_string()])?;
                self.acknowledge(Acknowledged::Loaded(image));
                // Each is checked by a pod.
                std::thread::sleep(Duration::from_secs(2));
                Ok(())
            }
            Chore::Upgrade => installed
                .ok_or("there are new binaries")?
                .keelson(machine, "upgrade")
                .map(drop),
        }
    }
}
