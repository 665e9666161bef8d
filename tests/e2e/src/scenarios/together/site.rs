//! The machines of a sequence, and the administrator's ways to them.

use std::path::Path;

use keelson_harness::{
    Background, Disk, FileSystem, Fleet, Machine, Result, eventually, program, require,
};
use serde_json::Value;
use tempfile::{NamedTempFile, TempPath};

use super::application;
use super::clients::Clients;
use super::features::{FIRST, Features, LEFT, NAMES, NODES, RIGHT, WITNESS};
use crate::scenarios::disks::{mount, new_disk};
use crate::scenarios::machines::get;
use crate::scenarios::sites::{DUAL_STACK, router};

/// All sites have the same private network.
const ADDRESS_BEHIND_NAT: &str = "192.168.1.2";
/// A command that waits for a fault to end is interrupted after so many seconds, as an
/// administrator would do it.
const COMMAND_SECONDS: u32 = 20;

pub struct Site {
    pub features: Features,
    /// The machine that a fault has hit, while it lasts.
    pub victim: Option<usize>,
    pub clients: Clients,
    /// A start that waits for a server.
    pub booting: Option<Background>,
    pub machines: Vec<Machine>,
    disks: Vec<(usize, Disk)>,
    routers: Vec<(usize, Machine)>,
    pub fleet: Fleet,
}

impl Site {
    /// Makes the machines, with nothing on them.
    pub fn new(features: Features) -> Result<Site> {
        let fleet = Fleet::new()?;
        let (mut machines, mut routers) = (Vec::new(), Vec::new());
        for number in features.machines() {
            machines.push(fleet.machine(NAMES[number])?);
            if features.is_behind_nat(number) {
                let router = router(&fleet, &format!("isp-{number}"))?;
                fleet.put_behind(&router, &machines[number], ADDRESS_BEHIND_NAT)?;
                routers.push((number, router));
            }
        }
        let disks =
            [(LEFT, FileSystem::Ext4), (RIGHT, FileSystem::Xfs)].map(|(number, file_system)| {
                Ok((number, new_disk(&machines[number], file_system, true)?))
            });
        let disks = disks.into_iter().collect::<Result<_>>()?;
        Ok(Site {
            features,
            victim: None,
            clients: Clients::default(),
            booting: None,
            machines,
            disks,
            routers,
            fleet,
        })
    }

    /// Sets up the cluster and the application, and starts the clients.
    pub fn start(&mut self) -> Result<()> {
        let (features, first) = (self.features, &self.machines[FIRST]);
        let flag = |is_on: bool, flag: &'static str| if is_on { flag } else { "" };
        first.start(&format!(
            "up {} {}",
            flag(!features.encryption, "--no-encrypt-network"),
            flag(features.dual_stack, DUAL_STACK)
        ))?;
        if features.witness {
            self.machines[LEFT].join(first, "server")?;
            self.machines[WITNESS].join_as_witness(first)?;
        }
        for worker in features.workers() {
            self.join_worker(worker)?;
        }
        application::deploy(first, &features)?;
        let public = NODES
            .into_iter()
            .filter(|node| !features.is_behind_nat(*node));
        let gateways = public.map(|node| format!("{}:80", self.machines[node].address));
        let entrances = gateways
            .chain(
                features
                    .virtual_ips
                    .then(|| format!("{}:8080", application::VIRTUAL_IP)),
            )
            .collect();
        self.clients = self.fleet.on_the_wire(|| Ok(Clients::start(entrances)))?;
        Ok(())
    }

    pub fn join_worker(&self, number: usize) -> Result<()> {
        let autonomy = if self.features.autonomy {
            "--autonomous"
        } else {
            ""
        };
        self.machines[number]
            .start(&format!(
                "{} {autonomy}",
                self.server().invitation("worker")?
            ))
            .map(drop)
    }

    /// Returns the server at which the administrator types: one without a fault, if there is one.
    pub fn server(&self) -> &Machine {
        &self.machines[self
            .features
            .servers()
            .into_iter()
            .find(|it| Some(*it) != self.victim)
            .unwrap_or(FIRST)]
    }

    pub fn keelson(&self, words: &str) -> Result<String> {
        self.keelson_on(self.server(), words)
    }

    pub fn keelson_on(&self, machine: &Machine, words: &str) -> Result<String> {
        let limit = self.victim.map_or(String::new(), |_| {
            format!("timeout --signal=INT --kill-after=5 {COMMAND_SECONDS}")
        });
        let (keelson, root) = (program("keelson")?, machine.cluster.root().display());
        machine.shell(&format!(
            "KEELSON_ROOT='{root}' {limit} '{}' {words}",
            keelson.display()
        ))
    }

    pub fn kubectl(&self, words: &str) -> Result<String> {
        self.server().kubectl(words)
    }

    /// Runs `kubectl` until it succeeds, for what has to be done also just after a fault.
    pub fn insist(&self, words: &str) -> Result<()> {
        eventually(words, || self.kubectl(words)).map(drop)
    }

    pub fn volume(&self) -> Result<Value> {
        let name = get(self.server(), "persistentvolumeclaim db")?["spec"]["volumeName"].take();
        get(
            self.server(),
            &format!(
                "persistentvolume {}",
                name.as_str().ok_or("the claim is not bound")?
            ),
        )
    }

    /// Returns the machine that has the database's volume.
    pub fn home(&self) -> Result<usize> {
        let node = self.volume()?["metadata"]["labels"]["keelson.dev/node"].take();
        Ok(NAMES
            .iter()
            .position(|name| node == *name)
            .ok_or("the volume has no node")?)
    }

    /// Waits until the database takes rows on another machine than this one.
    pub fn database_leaves(&self, number: usize) -> Result<()> {
        eventually(&format!("the database has left {}", NAMES[number]), || {
            require(self.home()? != number, "its volume is still there")?;
            application::sql(
                self.server(),
                "insert into rows values ($$moved$$) on conflict do nothing",
            )
            .map(drop)
        })
    }

    fn disk(&self, number: usize) -> Option<&Disk> {
        self.disks
            .iter()
            .find(|(owner, _)| *owner == number)
            .map(|(_, disk)| disk)
    }

    /// Every later write to the disk fails, which has all of the machine's files.
    pub fn break_disk(&self, number: usize) -> Result<()> {
        self.disk(number)
            .map_or(Ok(()), |disk| self.machines[number].within(|| disk.cut()))
    }

    /// What the page cache has of the database's disks is lost.
    pub fn cut_power(&mut self, number: usize) -> Result<()> {
        self.break_disk(number)?;
        self.machines[number].power_cut()
    }

    /// Copies a running machine's disk at one instant.
    pub fn copy_disk(&self, number: usize) -> Result<TempPath> {
        let (machine, copy) = (
            &self.machines[number],
            NamedTempFile::new()?.into_temp_path(),
        );
        let disk = self.disk(number).ok_or("it has no disk")?;
        machine.while_frozen(|| disk.copy_to(&copy)).map(|()| copy)
    }

    /// The machine has to be off.
    pub fn replace_disk(&self, number: usize, copy: &Path) -> Result<()> {
        self.disk(number).ok_or("it has no disk")?.replace_by(copy)
    }

    /// Gives the machine its network and its disk back, and starts nothing.
    pub fn restore_power(&mut self, number: usize) -> Result<()> {
        self.fleet.boot(&mut self.machines[number])?;
        let machine = &self.machines[number];
        if let Some((_, router)) = self.routers.iter().find(|(owner, _)| *owner == number) {
            // The kernel may not have got round to the link of the machine's last life.
            router.shell(&format!("ip link delete to-{} || true", machine.name))?;
            self.fleet.put_behind(router, machine, ADDRESS_BEHIND_NAT)?;
        }
        self.disk(number)
            .map_or(Ok(()), |disk| mount(machine, disk, true))
    }

    /// Moves a machine's router to the other of its two addresses, as a provider does.
    pub fn change_public_address(&mut self, number: usize) -> Result<()> {
        let (_, router) = self
            .routers
            .iter_mut()
            .find(|(owner, _)| *owner == number)
            .ok_or("it has no router")?;
        let (network, host) = router.address.rsplit_once('.').ok_or("an IPv4 address")?;
        router.move_to(&format!("{network}.{}", host.parse::<u8>()? ^ 64))
    }

    pub fn up(&self, number: usize) -> Result<()> {
        let machine = &self.machines[number];
        if number == WITNESS {
            machine.keelson("up", &[])
        } else {
            machine.up()
        }
        .map(drop)
    }

    /// Returns what helps to understand a failure.
    pub fn report(&self) -> String {
        let objects = [
            "get nodes,pods,pvc --output=wide",
            "events",
            "logs db-0 --tail=30",
        ]
        .map(|words| {
            self.kubectl(words)
                .unwrap_or_else(|error| format!("{error}\n"))
        });
        let logs = self.machines.iter().map(|machine| {
            format!(
                "=== {}\n{}",
                machine.name,
                machine
                    .within(|| Ok(machine.cluster.log_tails()))
                    .unwrap_or_default()
            )
        });
        objects.into_iter().chain(logs).collect()
    }
}
