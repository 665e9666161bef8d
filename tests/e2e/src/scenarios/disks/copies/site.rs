//! A server, and two workers with disks of their own, of which one runs the pod.

use keelson_harness::{Disk, FileSystem, Machine, Result, eventually, require};
use serde_json::json;
use tempfile::{NamedTempFile, TempPath};

use super::super::backups::{in_safe, keelson};
use super::super::volume_moves::{create_stateful_set, volume};
use super::super::{
    claim, create, get, images_of, in_pod, mount, new_disk, pod, prepare, start, warnings,
};
use super::ledger::{Ledger, Rows, rows_on};

pub const NODES: [&str; 2] = ["left", "right"];

pub struct Site {
    pub server: Machine,
    server_disk: Disk,
    pub workers: [(Machine, Disk); 2],
    pub ledger: Ledger,
    /// The number of the cluster's backups. The first one is from before the volume had a standby.
    pub backups: usize,
    added_servers: usize,
    wire: super::super::Site,
}

impl Site {
    pub fn start() -> Result<Site> {
        let wire = super::super::Site::new()?;
        let (server, image) = (wire.fleet.machine("server")?, wire.push("1")?);
        let server_disk = new_disk(&server, FileSystem::Ext4, true)?;
        start(&server, "up")?;
        server.kubectl("cordon node-1")?;
        let worker = |index: usize, file_system| {
            let machine = wire.fleet.machine(NODES[index])?;
            let disk = new_disk(&machine, file_system, true)?;
            start(&machine, &server.invitation("worker")?).map(|_| (machine, disk))
        };
        let workers = [worker(0, FileSystem::Ext4)?, worker(1, FileSystem::Xfs)?];
        prepare(&server)?;
        let mut claim = claim("db");
        claim["metadata"]["annotations"] =
            json!({ "volume.kubernetes.io/selected-node": NODES[0] });
        claim["spec"]["storageClassName"] = "sized".into();
        claim["spec"]["resources"]["requests"]["storage"] = "1Mi".into();
        create(&server, "persistentvolumeclaims", &claim)?;
        let mut pod = pod("db", &image, "");
        pod["spec"]["nodeSelector"] = json!({});
        pod["spec"]["containers"][0]["command"][2] =
            "trap exit TERM; touch /data/rows; sleep 1d & wait".into();
        create_stateful_set(&server, &pod)?;
        server.shell(&in_safe(&wire, "mkdir $SAFE"))?;
        let mut site = Site {
            server,
            server_disk,
            workers,
            ledger: Ledger::default(),
            backups: 0,
            added_servers: 0,
            wire,
        };
        site.write_row()?;
        site.back_up("--no-volumes").map(|()| site)
    }

    pub fn keelson(&self, words: &str) -> Result<String> {
        self.keelson_on(&self.server, words)
    }

    pub fn keelson_on(&self, machine: &Machine, words: &str) -> Result<String> {
        keelson(&self.wire, machine, words)
    }

    /// Joins a server that gets no pods, and returns it with its name.
    pub fn add_server(&mut self) -> Result<(String, Machine)> {
        self.added_servers += 1;
        let name = format!("server-{}", self.added_servers);
        let machine = self.wire.fleet.machine(&name)?;
        start(&machine, &self.server.invitation("server")?)?;
        self.server.kubectl(&format!("cordon {name}"))?;
        Ok((name, machine))
    }

    /// Cuts the server's power, and starts it again with an empty disk.
    pub fn lose_server(&mut self) -> Result<()> {
        self.server.within(|| self.server_disk.cut())?;
        self.server.power_cut()?;
        self.wire.fleet.boot(&mut self.server)?;
        self.server_disk = new_disk(&self.server, FileSystem::Ext4, true)?;
        Ok(())
    }

    /// Fails unless the newest scheduled backup has the rows that the pod has.
    pub fn check_newest_backup(&self) -> Result<()> {
        self.server
            .shell(&in_safe(&self.wire, "rm -rf $SAFE/files"))?;
        self.keelson("restore $SAFE/scheduled --at=now --claim=default/db --to=$SAFE/files")?;
        let saved = self
            .server
            .shell(&in_safe(&self.wire, "cat $SAFE/files/volume/rows"))?;
        require(
            saved.trim() == self.in_pod("cat /data/rows")?,
            format!("the backup has {saved}"),
        )
    }

    /// Returns what `keelson why` says about the claim, as one line.
    pub fn why(&self) -> String {
        let said = self
            .keelson("why pvc/db")
            .unwrap_or_else(|error| error.to_string());
        Vec::from_iter(said.split_whitespace()).join(" ")
    }

    /// Returns the index of the worker that has the volume.
    pub fn home(&self) -> Result<usize> {
        let node = volume(&self.server)?["metadata"]["labels"]["keelson.dev/node"].take();
        Ok(NODES
            .iter()
            .position(|name| node == *name)
            .ok_or("the volume is on no worker")?)
    }

    pub fn has_standby(&self) -> Result<bool> {
        Ok(
            get(&self.server, "persistentvolumeclaims/db")?["metadata"]["annotations"]["keelson.dev/standby"]
                == "true",
        )
    }

    pub fn in_pod(&self, line: &str) -> Result<String> {
        in_pod(&self.server, "db-0", line)
    }

    pub fn write_row(&mut self) -> Result<String> {
        let row = self.ledger.next_row();
        eventually("the pod takes a row", || {
            self.in_pod(&format!("echo {row} >>/data/rows; sync /data/rows"))
        })?;
        self.ledger.acknowledge(&row);
        Ok(row)
    }

    /// Writes a row, and waits until the standby has it.
    pub fn replicate_row(&mut self) -> Result<String> {
        let (row, standby) = (self.write_row()?, &self.workers[1 - self.home()?].0);
        let search = format!(
            "grep -qzF {row} {}/*/.standby/*/filesystem",
            images_of(standby)
        );
        eventually("the standby has the row", || standby.shell(&search))?;
        self.wait_for_standby().map(|()| row)
    }

    pub fn wait_for_standby(&self) -> Result<()> {
        eventually("the standby is current", || {
            self.keelson("volumes")
                .and_then(|listed| require(listed.contains("(<15s behind)"), listed))
        })
    }

    pub fn back_up(&mut self, options: &str) -> Result<()> {
        self.keelson(&format!(
            "backup $SAFE/{} {options} --unencrypted",
            self.backups
        ))?;
        self.backups += 1;
        Ok(())
    }

    pub fn switch_off(&mut self, node: usize) -> Result<()> {
        let (machine, disk) = &mut self.workers[node];
        machine.within(|| disk.cut())?;
        machine.power_cut()
    }

    /// Gives a machine its disk, and starts nothing.
    pub fn power_on(&mut self, node: usize) -> Result<()> {
        let (machine, disk) = &mut self.workers[node];
        self.wire.fleet.boot(machine)?;
        mount(machine, disk, true)
    }

    pub fn up(&self, node: usize) -> Result<()> {
        start(&self.workers[node].0, "up").map(drop)
    }

    pub fn switch_on(&mut self, node: usize) -> Result<()> {
        self.power_on(node).and_then(|()| self.up(node))
    }

    /// Copies a machine's disk at one instant, as a hypervisor's snapshot does.
    pub fn copy_disk(&self, node: usize) -> Result<TempPath> {
        let ((machine, disk), copy) = (&self.workers[node], NamedTempFile::new()?.into_temp_path());
        machine.while_frozen(|| disk.copy_to(&copy)).map(|()| copy)
    }

    /// Puts the server's disk back to what it was before `meanwhile`.
    pub fn rewind_server(&mut self, meanwhile: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
        let copy = NamedTempFile::new()?.into_temp_path();
        self.server
            .while_frozen(|| self.server_disk.copy_to(&copy))?;
        meanwhile(self)?;
        self.server.within(|| self.server_disk.cut())?;
        self.server.power_cut()?;
        self.server_disk.replace_by(&copy)?;
        self.wire.fleet.boot(&mut self.server)?;
        mount(&self.server, &self.server_disk, true)?;
        start(&self.server, "up").map(drop)
    }

    pub fn rows_on_disks(&self) -> Result<Rows> {
        Ok(&rows_on(&self.workers[0].0)? | &rows_on(&self.workers[1].0)?)
    }

    /// Returns what helps to understand a failure.
    pub fn report(&self) -> String {
        let said = [
            self.keelson("volumes"),
            self.keelson("why pod/db-0"),
            self.server.kubectl("get pv --output=yaml"),
        ];
        let said = said
            .into_iter()
            .chain([warnings(&self.server).map(|all| all.join("\n"))]);
        Vec::from_iter(said.map(|said| said.unwrap_or_else(|error| error.to_string()))).join("\n")
    }
}
