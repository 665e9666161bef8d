//! PostgreSQL under pgbench goes through backups and a restore, each with seeded faults, and loses
//! no acknowledged row.

use std::time::{Duration, Instant};

use keelson_harness::{Background, Disk, FileSystem, Machine, Result, eventually, postgres};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::super::database::{self, Database};
use super::super::{Site, claim, create, mount, new_disk, prepare, seeds, start};
use super::{add_hooks, agent, command, find_copier, in_safe, keelson};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    KillCommand,
    KillCopier,
    KillAgent,
    PowerCut,
    FullTarget,
}

const FAULTS: [Fault; 5] = [
    Fault::KillCommand,
    Fault::KillCopier,
    Fault::KillAgent,
    Fault::PowerCut,
    Fault::FullTarget,
];

pub fn seeded() -> Result<()> {
    let site = Site::new()?;
    let image = site
        .fleet
        .on_the_wire(|| site.registry.push(&postgres()?, "postgres", "1"))?;
    seeds()?.try_for_each(|seed| {
        one(&site, &image, seed).map_err(|error| format!("seed {seed}: {error}").into())
    })
}

/// With the manual's hooks and a checkpoint twice a second, each backup is restored beside the
/// database, and is consistent.
pub fn with_hooks() -> Result<()> {
    let site = Site::new()?;
    let image = site
        .fleet
        .on_the_wire(|| site.registry.push(&postgres()?, "postgres", "1"))?;
    let server = site.fleet.machine("server")?;
    let original = start_database(&server, &image)?;
    let hooks = json!({
        "pre.hook.backup.keelson.dev/command": r#"["sh", "-c", "pg_dumpall -U postgres >/var/lib/postgresql/data/dump.sql"]"#,
        "pre.hook.backup.keelson.dev/timeout": "10m",
        "post.hook.backup.keelson.dev/command": r#"["rm", "/var/lib/postgresql/data/dump.sql"]"#,
    });
    add_hooks(&server, "db", hooks)?;
    original.run("(setsid sh -c 'while :; do echo checkpoint\\;; usleep 500000; done | psql' >/dev/null 2>&1 &)")?;
    let mut pod = database::pod(&image);
    pod["metadata"]["name"] = "copy".into();
    pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = "copy".into();
    for round in seeds()? {
        let rows = original.rows_under_load()?;
        let said = keelson(
            &site,
            &server,
            &format!("backup $SAFE/{round} --volumes --max-pause=1m --unencrypted"),
        )?;
        keelson(
            &site,
            &server,
            &format!("restore $SAFE/{round} --claim=default/db --as=copy"),
        )?;
        create(&server, "pods", &pod)?;
        let copy = Database {
            server: &server,
            pod: "copy",
        };
        copy.check(&rows)?;
        copy.run("grep -q 'cluster dump complete' /var/lib/postgresql/data/dump.sql")?;
        server.kubectl("annotate pvc copy keelson.dev/keep-deleted=0")?;
        server.kubectl("delete pod,pvc copy")?;
        original.run("pidof psql")?;
        println!(
            "round {round}: {} rows; {}",
            rows.len(),
            said.lines()
                .find(|line| line.contains("instant"))
                .unwrap_or_default()
        );
    }
    Ok(())
}

fn start_database<'a>(server: &'a Machine, image: &str) -> Result<Database<'a>> {
    start(server, "up")?;
    prepare(server)?;
    create(server, "persistentvolumeclaims", &claim("db"))?;
    create(server, "pods", &database::pod(image))?;
    let database = Database { server, pod: "db" };
    database.initialize(2).map(|()| database)
}

struct Server<'a> {
    site: &'a Site,
    machine: Machine,
    disk: Disk,
    /// The disk of the backups, which moves to the next machine.
    target: &'a Disk,
}

fn one(site: &Site, image: &str, seed: u64) -> Result<()> {
    let mut random = StdRng::seed_from_u64(seed);
    let file_system = [FileSystem::Ext4, FileSystem::Xfs][seed as usize % 2];
    std::fs::create_dir_all(in_safe(site, "$SAFE"))?;
    let target = Disk::format(FileSystem::Ext4, 256 << 20, in_safe(site, "$SAFE").as_ref())?;
    let mut server = Server::new(site, file_system, &target)?;
    start_database(&server.machine, image)?;

    // The newest whole backup, and the rows that were acknowledged before it began.
    let mut rows = server.database().rows_under_load()?;
    let started = Instant::now();
    let first = keelson(
        site,
        &server.machine,
        "backup $SAFE --every=24h --keep=2 --volumes --max-pause=1m --unencrypted",
    )?;
    let (mut newest, usual) = (server.newest_whole()?, started.elapsed());
    let mut faults = vec![
        Some(FAULTS[seed as usize % 5]),
        Some(FAULTS[random.random_range(0..5)]),
    ];
    faults.insert(random.random_range(1..3), None);
    for fault in &faults {
        let acknowledged = server.database().rows_under_load()?;
        match fault {
            Some(fault) => server.disturb(
                "backup --now",
                *fault,
                usual.mul_f64(random.random_range(0.0..0.5)),
            )?,
            None => drop(keelson(site, &server.machine, "backup --now")?),
        }
        if newest != server.newest_whole()? {
            (newest, rows) = (server.newest_whole()?, acknowledged);
        }
    }
    server.cut()?;
    drop(server);

    let mut server = Server::new(site, file_system, &target)?;
    let (restore, last_fault) = (
        format!("restore {newest}"),
        FAULTS[random.random_range(0..4)],
    );
    server.disturb(
        &restore,
        last_fault,
        Duration::from_millis(random.random_range(0..1000)),
    )?;
    eventually("the restore is finished", || {
        match keelson(site, &server.machine, &restore) {
            Err(error) if !error.to_string().contains("there is a cluster below") => Err(error),
            _ => Ok(()),
        }
    })?;
    server.database().check(&rows)?;
    let password = server
        .machine
        .cluster
        .configuration()
        .join("volume-backups.secret");
    let check = format!(
        "restic --no-cache --password-file {} --repo $SAFE/keelson-volumes/*/* check --read-data",
        password.display()
    );
    server.machine.shell(&in_safe(site, &check))?;
    let first = first
        .lines()
        .find(|line| line.contains("instant"))
        .unwrap_or_default();
    println!(
        "seed {seed} on {file_system:?}: {faults:?}, then {last_fault:?}; {} rows; {first}",
        rows.len()
    );
    Ok(())
}

impl<'a> Server<'a> {
    fn new(site: &'a Site, file_system: FileSystem, target: &'a Disk) -> Result<Server<'a>> {
        let machine = site.fleet.machine("server")?;
        let disk = new_disk(&machine, file_system, true)?;
        machine.within(|| target.mount())?;
        Ok(Server {
            site,
            machine,
            disk,
            target,
        })
    }

    fn database(&self) -> Database<'_> {
        Database {
            server: &self.machine,
            pod: "db",
        }
    }

    fn newest_whole(&self) -> Result<String> {
        Ok(self
            .machine
            .shell(&in_safe(self.site, "ls $SAFE/*.volumes.backup | tail -n 1"))?
            .trim()
            .to_owned())
    }

    fn cut(&mut self) -> Result<()> {
        self.machine
            .within(|| self.disk.cut().and(self.target.cut()))?;
        self.machine.power_cut()
    }

    /// Runs a command, and brings the fault so long after the node has begun to copy.
    fn disturb(&mut self, words: &str, fault: Fault, delay: Duration) -> Result<()> {
        let shell = |line: &str| self.machine.shell(&in_safe(self.site, line));
        if fault == Fault::FullTarget {
            shell(&format!(
                "cat /dev/zero >$SAFE/filler || truncate -s -{}K $SAFE/filler",
                delay.as_millis() % 1000
            ))?;
            assert!(
                keelson(self.site, &self.machine, words).is_err(),
                "a backup has fitted on a full disk"
            );
            return shell("rm $SAFE/filler; sync -f $SAFE").map(drop);
        }
        let line = format!("exec {}", command(self.site, &self.machine, words)?);
        let running = self
            .machine
            .within(|| Background::start("sh", &["-c", &line]))?;
        let has_ended = || shell(&format!("test ! -e /proc/{}/exe", running.pid()));
        eventually("the node copies", || {
            has_ended().or_else(|_| shell(&find_copier(&self.machine)?))
        })?;
        std::thread::sleep(delay);
        match fault {
            Fault::KillCopier => shell(&format!(
                "{} | xargs -r kill -KILL || true",
                find_copier(&self.machine)?
            ))?,
            Fault::KillAgent => shell(&format!("kill -KILL {}", agent(&self.machine)?))?,
            Fault::PowerCut => {
                self.cut()?;
                self.site.fleet.boot(&mut self.machine)?;
                mount(&self.machine, &self.disk, true)?;
                self.machine.within(|| self.target.mount())?;
                return start(&self.machine, "up").map(drop);
            }
            Fault::KillCommand | Fault::FullTarget => return Ok(()),
        };
        eventually("the command ends", has_ended).map(drop)
    }
}
