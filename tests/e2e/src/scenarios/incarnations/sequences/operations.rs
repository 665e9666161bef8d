//! The machines of a sequence, and each operation as an administrator types it.

use std::path::PathBuf;
use std::time::Duration;

use keelson_harness::{Fleet, Installed, Machine, Result, eventually};
use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::ledger::{Ledger, Moment};
use super::model::{self, MACHINES, Model, Operation, Role};
use crate::scenarios::machines::{get, load_image, until};

pub const API: &str = "198.18.0.100";
const NAMES: [&str; MACHINES] = ["alpha", "beta", "gamma", "delta"];
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const ROOMY: &str = "size=1g";

pub struct Site {
    pub machines: Vec<Machine>,
    pub ledger: Ledger,
    backups: Vec<(String, Moment)>,
    /// Copied when they are first needed.
    programs: Option<Installed>,
    fleet: Fleet,
}

fn store(machine: &Machine) -> PathBuf {
    machine.cluster.root().join("var/lib/keelson/store")
}

fn resize_store(machine: &Machine, size: &str) -> Result<()> {
    Ok(mount(
        None::<&str>,
        &store(machine),
        None::<&str>,
        MsFlags::MS_REMOUNT,
        Some(size),
    )?)
}

/// A path that no other call returns.
fn new_file(machine: &Machine) -> String {
    machine
        .cluster
        .root()
        .join(format!("file-{:x}", rand::random::<u64>()))
        .display()
        .to_string()
}

impl Site {
    /// The first machine is up.
    pub fn new() -> Result<Site> {
        let fleet = Fleet::new()?;
        let ledger = fleet.on_the_wire(|| Ok(Ledger::start()))?;
        let machines = NAMES
            .iter()
            .map(|name| fleet.machine(name))
            .collect::<Result<_>>()?;
        let mut site = Site {
            machines,
            ledger,
            backups: Vec::new(),
            programs: None,
            fleet,
        };
        for machine in &mut site.machines {
            std::fs::create_dir_all(store(machine))?;
            mount(
                Some("none"),
                &store(machine),
                Some("tmpfs"),
                MsFlags::empty(),
                Some(ROOMY),
            )?;
            // Only a machine that boots afterwards has the mount.
            machine.power_cut()?;
            site.fleet.boot(machine)?;
        }
        site.machines[0].start(&format!("up --node-name={} --virtual-ip={API}", NAMES[0]))?;
        load_image(&site.machines[0])?;
        site.write_as(0).map(|()| site)
    }

    pub fn logs(&self) -> String {
        self.machines
            .iter()
            .map(|machine| format!("=== {}\n{}", machine.name, machine.cluster.log_tails()))
            .collect()
    }

    /// The writer goes on with the administrator's certificate of this server.
    pub fn write_as(&self, server: usize) -> Result<()> {
        self.ledger.write_through(
            self.machines[server]
                .cluster
                .kubectl()?
                .api
                .at(&format!("{API}:6443"), WRITE_TIMEOUT),
        )
    }

    /// `model` is the cluster before the operation.
    pub fn perform(&mut self, operation: Operation, model: &Model) -> Result<()> {
        let other_than = |number: usize| {
            *model
                .servers()
                .iter()
                .find(|server| **server != number)
                .expect("the model has one")
        };
        let any = &self.machines[model.servers()[0]];
        match operation {
            Operation::JoinAsServer(number) | Operation::JoinAsWorker(number) => {
                let role = if operation == Operation::JoinAsServer(number) {
                    "server"
                } else {
                    "worker"
                };
                self.machines[number].join(any, role)?;
                self.equip(number, model)?;
            }
            Operation::Remove(number) => self.remove(number, other_than(number))?,
            Operation::Away(number) => self.machines[number].power_cut()?,
            Operation::Back(number) => self.boot(number, model)?,
            Operation::Upgrade(number) => {
                let programs = self.programs.take().map_or_else(Installed::new, Ok)?;
                // Whichever of the two copies does not run.
                let machine = &self.machines[number];
                match std::fs::read_link(format!(
                    "/proc/{}/exe",
                    machine.cluster.pid_of("supervisor")?
                ))? {
                    running if running == keelson_harness::program("keelson")? => {
                        programs.keelson(machine, "upgrade")?
                    }
                    _ => machine.keelson("upgrade", &[])?,
                };
                self.programs = Some(programs);
            }
            Operation::Backup(number) => {
                let (machine, file) = (&self.machines[number], new_file(&self.machines[number]));
                let moment = self.ledger.around(|| {
                    machine
                        .keelson("backup", &[&file, "--no-volumes", "--unencrypted"])
                        .map(drop)
                })?;
                self.backups.push((file, moment));
            }
            Operation::Restore { backup, onto } => self.restore(backup, onto, model)?,
            Operation::RestoreSnapshot(number) => self.restore_snapshot(number)?,
            Operation::Recover { survivor, lags } => {
                self.recover(survivor, lags.then(|| other_than(survivor)), model)?
            }
            Operation::RotateEncryptionKey => drop(any.keelson("keys", &["rotate", "encryption"])?),
            Operation::RotateSigningKey => drop(any.keelson("keys", &["rotate", "signing"])?),
            Operation::RotateCa => self.rotate_ca(model)?,
            Operation::FullDisk { server, is_lost } => {
                let machine = &self.machines[server];
                let used =
                    machine.shell(&format!("du -sm {} | cut -f1", store(machine).display()))?;
                resize_store(
                    machine,
                    &format!("size={}m", used.trim().parse::<u32>()? + 32),
                )?;
                eventually("the store says that it is full", || {
                    let said = format!("{:?}", machine.keelson("status", &[]));
                    if said.contains("NOSPACE") {
                        Ok(())
                    } else {
                        Err(said.into())
                    }
                })?;
                if is_lost {
                    self.machines[server].power_cut()?;
                    self.remove(server, other_than(server))?;
                }
                resize_store(&self.machines[server], ROOMY)?;
            }
            Operation::LoseStore(number) => {
                let machine = &mut self.machines[number];
                machine.power_cut()?;
                std::fs::remove_dir_all(store(machine).join(&machine.name))?;
                self.boot(number, model)?;
            }
        }
        Ok(())
    }

    /// Only once: a machine that comes back must have kept its image.
    fn equip(&self, number: usize, model: &Model) -> Result<()> {
        if model.machines[number].role == Role::Bare {
            load_image(&self.machines[number]).map(drop)
        } else {
            Ok(())
        }
    }

    fn remove(&self, number: usize, by: usize) -> Result<()> {
        // A power cut just before may have cost the store its leader.
        eventually("the store has a leader", || {
            self.machines[by].kubectl("get --raw=/readyz")
        })?;
        self.machines[by]
            .keelson("node", &["remove", NAMES[number], "--force"])
            .map(drop)
    }

    fn boot(&mut self, number: usize, model: &Model) -> Result<()> {
        self.fleet.boot(&mut self.machines[number])?;
        let machine = &self.machines[number];
        if !model.machines[number].is_out {
            return machine.up().map(drop);
        }
        // It may wait in vain for minutes. What it has started stays.
        if model.may_start(number) {
            let up = machine.within(|| {
                keelson_harness::Background::start(
                    "sh",
                    &["-c", &format!("exec {}", machine.starting("up")?)],
                )
            })?;
            eventually("it has started or given up", || match up.printed() {
                printed
                    if ["keelson: ", "Waiting for", "Reaching the"]
                        .iter()
                        .any(|words| printed.contains(words)) =>
                {
                    Ok(())
                }
                printed => Err(printed.into()),
            })?;
        }
        Ok(())
    }

    fn restore(&mut self, backup: usize, onto: usize, model: &Model) -> Result<()> {
        self.ledger.pause()?;
        let (machine, (file, moment)) = (&self.machines[onto], &self.backups[backup]);
        let others: Vec<&Machine> = model
            .servers()
            .into_iter()
            .filter(|it| *it != onto)
            .map(|it| &self.machines[it])
            .collect();
        if model.has_other_ca(backup) {
            others
                .iter()
                .try_for_each(|server| server.keelson("down", &["--grace-period=0"]).map(drop))?;
        }
        let mut words = vec![file.as_str(), "--force"];
        if model.machines[onto].role == Role::Bare {
            words.extend(["--node-name", NAMES[onto]]);
        } else {
            machine.keelson("down", &["--grace-period=0"])?;
            std::fs::rename(machine.cluster.configuration(), new_file(machine))?;
        }
        machine.keelson("restore", &words)?;
        self.ledger.go_back(moment);
        self.equip(onto, model)
    }

    fn restore_snapshot(&self, number: usize) -> Result<()> {
        let machine = &self.machines[number];
        let (file, name, data) = (
            new_file(machine),
            &machine.name,
            store(machine).join(&machine.name),
        );
        let moment = self.ledger.around(|| {
            machine
                .keelson("store", &["snapshot", "save", &file])
                .map(drop)
        })?;
        self.write_as(number)?;
        self.ledger.pause()?;
        machine.keelson("down", &["--grace-period=0"])?;
        std::fs::remove_dir_all(&data)?;
        let flags = [
            format!("--name={name}"),
            format!("--data-dir={}", data.display()),
            format!("--initial-cluster={name}=https://127.0.0.1:2479"),
        ];
        machine.keelson(
            "store",
            &[
                "snapshot", "restore", &file, &flags[0], &flags[1], &flags[2],
            ],
        )?;
        self.ledger.go_back(&moment);
        machine.up().map(drop)
    }

    /// `ahead` is a server that goes on for a while without the survivor.
    fn recover(&mut self, survivor: usize, ahead: Option<usize>, model: &Model) -> Result<()> {
        let machine = &self.machines[survivor];
        self.ledger.pause()?;
        let moment = self.ledger.around(|| {
            // A linearizable read has the member catch up.
            machine.keelson("store", &["snapshot", "save", &new_file(machine)])?;
            machine.keelson("down", &["--grace-period=0"]).map(drop)
        })?;
        ahead
            .into_iter()
            .try_for_each(|server| self.write_as(server))?;
        self.ledger.pause()?;
        for server in model
            .servers()
            .into_iter()
            .filter(|server| *server != survivor)
        {
            self.machines[server].power_cut()?;
        }
        let machine = &self.machines[survivor];
        machine.keelson("store", &["recover", "--others-are-gone"])?;
        self.ledger.go_back(&moment);
        machine.up().map(drop)
    }

    fn rotate_ca(&self, model: &Model) -> Result<()> {
        let (server, working) = (
            &self.machines[model.servers()[0]],
            model.those(model::Machine::works),
        );
        let is_complete =
            get(server, "nodes")?["items"].as_array().map(Vec::len) == Some(working.len());
        for step in ["add", "switch", "retire"] {
            if is_complete {
                server.keelson("certs", &["ca", step])?;
                continue;
            }
            // With --force the command waits for nobody.
            server.keelson("certs", &["ca", step, "--force"])?;
            let trusted = |name: &str| {
                Ok(get(server, &format!("node {name}"))?["metadata"]["annotations"]["keelson.dev/authorities"]
                    .to_string())
            };
            let wanted: Result<String> =
                eventually("the server has reported", || trusted(&server.name));
            let wanted = wanted?;
            working
                .iter()
                .try_for_each(|number| until(1, &wanted, || trusted(NAMES[*number])))?;
        }
        Ok(())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for machine in &mut self.machines {
            let _ = machine.power_cut();
            let _ = umount2(&store(machine), MntFlags::MNT_DETACH);
        }
    }
}
