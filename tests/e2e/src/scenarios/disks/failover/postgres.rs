//! PostgreSQL as the manual sets it up, with each of its commands typed.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use keelson_harness::{Disk, FileSystem, Kubectl, Machine, Result, eventually, postgres, program};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::database::Database;
use super::super::postgres::sampling;
use super::super::{DISK_BYTES, Site, get, mount, new_disk, prepare, seeds, start, warnings};
use super::{NODES, cut_off, home_of, reconnect, require};

const MANUAL: &str = include_str!("../../../../../../docs/tasks/database-failover.md");
pub(super) const STATED_LOSS: Duration = Duration::from_secs(60);

/// The manual's blocks of commands, in their order.
#[derive(Clone, Copy)]
enum Block {
    Machines,
    Database,
    AfterFailover,
    Replication,
    Promotion,
}

impl Block {
    fn text(self) -> &'static str {
        let rest = MANUAL
            .split("```sh\n")
            .nth(self as usize + 1)
            .expect("the manual has the block");
        rest.split("```").next().unwrap_or_default()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    PulledPlug,
    Partition,
    OneWayPartition,
}

pub struct Setup {
    /// The two servers, and the witness.
    pub machines: [Machine; 3],
    pub(super) disks: Vec<Disk>,
    image: String,
    site: Site,
}

impl Setup {
    /// The servers get disks with these file systems, or else use the host's.
    pub fn new(file_systems: &[FileSystem]) -> Result<Setup> {
        let setup = Setup::without_database(file_systems)?;
        setup.type_on(0, Block::Database).map(|_| setup)
    }

    /// Each server has a disk for its volumes alone: the first one ext4, and the second XFS.
    pub(super) fn with_data_disks() -> Result<Setup> {
        let mut setup = Setup::without_database(&[])?;
        for ((machine, node), file_system) in setup
            .machines
            .iter()
            .zip(NODES)
            .zip([FileSystem::Ext4, FileSystem::Xfs])
        {
            let folder = machine
                .cluster
                .root()
                .join(format!("var/lib/keelson/nodes/{node}/agent/volumes"));
            std::fs::create_dir_all(&folder)?;
            let disk = Disk::format(file_system, DISK_BYTES, &folder)?;
            mount(machine, &disk, false)?;
            setup.disks.push(disk);
        }
        setup.type_on(0, Block::Database).map(|_| setup)
    }

    fn without_database(file_systems: &[FileSystem]) -> Result<Setup> {
        let site = Site::new()?;
        let machines = [
            site.fleet.machine("alpha")?,
            site.fleet.machine("beta")?,
            site.fleet.machine("gamma")?,
        ];
        let disks = machines
            .iter()
            .zip(file_systems)
            .map(|(machine, kind)| new_disk(machine, *kind, true));
        let (disks, [alpha, beta, gamma]) = (disks.collect::<Result<_>>()?, &machines);
        for line in Block::Machines
            .text()
            .lines()
            .filter_map(|line| line.split('#').next())
        {
            match line.trim().trim_start_matches("sudo keelson ") {
                "token create --role server" => start(beta, &alpha.invitation("server")?),
                "token create --role witness" => gamma.join_as_witness(alpha),
                words => start(alpha, words),
            }?;
        }
        prepare(alpha)?;
        let patch = r#"patch serviceaccount default -p {"imagePullSecrets":[{"name":"pull"}]}"#;
        eventually("pods can pull", || alpha.kubectl(patch))?;
        let image = site
            .fleet
            .on_the_wire(|| site.registry.push(&postgres()?, "postgres", "15"))?;
        Ok(Setup {
            machines,
            disks,
            image,
            site,
        })
    }

    fn type_on(&self, server: usize, block: Block) -> Result<String> {
        let (server, kubectl) = (&self.machines[server], Kubectl::programs().remove(0));
        let functions = format!(
            r#"kubectl() {{ timeout 300 '{}' --kubeconfig='{}' "$@"; }}; sudo() {{ shift; '{}' "$@" --root='{}'; }}"#,
            kubectl.display(),
            server
                .cluster
                .configuration()
                .join("admin.kubeconfig")
                .display(),
            program("keelson")?.display(),
            server.cluster.root().display()
        );
        server.shell(&format!(
            "{functions}\n{}",
            block.text().replace("postgres:15", &self.image)
        ))
    }

    /// Both servers have the tables and the container image afterwards.
    pub(super) fn create_tables(&self) -> Result<()> {
        let database = Database {
            server: &self.machines[0],
            pod: "db-0",
        };
        database.run(
            "psql -c \"alter system set max_wal_size = '64MB'\" -c 'select pg_reload_conf()'",
        )?;
        database.initialize(2)?;
        database.sql(CREATE)?;
        database.rows_under_load()?;
        // A failover to a copy from before the tables would be right, and fail this test.
        self.await_standby()?;
        self.machines[0]
            .keelson("volume", &["move", "data-db-0"])
            .map(drop)
    }

    pub fn await_standby(&self) -> Result<()> {
        eventually("the database is protected", || {
            let listed = self.machines[0].keelson("volumes", &[])?;
            require(listed.lines().any(|line| line.ends_with(" yes")), listed)
        })
    }

    /// Returns a function that runs a statement from a machine, through the Service.
    pub(super) fn client(
        &self,
        service: &str,
    ) -> Result<impl Fn(&Machine, &str) -> Result<String> + use<>> {
        let address =
            get(&self.machines[0], &format!("services/{service}"))?["spec"]["clusterIP"].take();
        Ok(move |from: &Machine, statement: &str| {
            let settings = "PGPASSWORD=change-me PGCONNECT_TIMEOUT=2";
            from.shell(&format!(
                "{settings} timeout 20 psql -h {address} -U postgres -qAtc '{statement}'"
            ))
        })
    }

    /// The cable goes first, since a dying process would close its connections.
    pub(super) fn inject(&self, server: usize, fault: Fault) -> Result<()> {
        let machine = &self.machines[server];
        cut_off(machine, fault != Fault::OneWayPartition)?;
        if fault != Fault::PulledPlug {
            return Ok(());
        }
        self.disks
            .get(server)
            .map_or(Ok(()), |disk| machine.within(|| disk.cut()))?;
        machine.halt()
    }

    pub(super) fn heal(&mut self, server: usize, fault: Fault) -> Result<()> {
        let machine = &mut self.machines[server];
        if fault != Fault::PulledPlug {
            return reconnect(machine);
        }
        machine.power_cut()?;
        self.site.fleet.boot(machine)?;
        self.disks
            .get(server)
            .map_or(Ok(()), |disk| mount(machine, disk, true))?;
        start(machine, "up").map(drop)
    }
}

const CREATE: &str = "create table marks (id uuid primary key default gen_random_uuid())";
pub(super) const INSERT: &str = "insert into marks default values returning id";

/// Each seed takes the database's machine away under pgbench. A client on that machine writes for
/// as long as it can.
pub fn seeded() -> Result<()> {
    let mut setup = Setup::new(&[FileSystem::Ext4, FileSystem::Xfs])?;
    let (sql, mut outages, mut kept) = (setup.client("db")?, Vec::new(), HashSet::new());
    setup.create_tables()?;
    for seed in seeds()? {
        setup.await_standby()?;
        let faults = [
            Fault::PulledPlug,
            Fault::Partition,
            Fault::PulledPlug,
            Fault::PulledPlug,
            Fault::OneWayPartition,
        ];
        let (fault, old) = (
            faults[seed as usize % 5],
            eventually("the pod is bound", || home_of(&setup.machines[0], "db-0"))?,
        );
        let (victim, survivor) = (&setup.machines[old], &setup.machines[1 - old]);
        let (database, mut written) = (
            Database {
                server: survivor,
                pod: "db-0",
            },
            Vec::new(),
        );
        database.rows_under_load()?;
        let write = || match sql(victim, INSERT) {
            Ok(id) => written.push((id, Instant::now())),
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        };
        let outage = sampling(write, || {
            std::thread::sleep(Duration::from_millis(
                StdRng::seed_from_u64(seed).random_range(4000..10_000),
            ));
            let began = Instant::now();
            setup.inject(old, fault)?;
            eventually("PostgreSQL responds on the other machine", || {
                sql(survivor, "select 1")
            })?;
            Ok(began.elapsed())
        })?;
        database.check(&kept)?;
        kept = database.rows()?;
        let loss = lost_time(&written, &database.sql("select id from marks")?)?;
        println!(
            "seed {seed}: {fault:?}; the first query after {outage:.1?}; the writes of {loss:.1?} are lost"
        );
        require(loss <= STATED_LOSS, "more is lost than was stated")?;
        outages.push(outage);
        setup.heal(old, fault)?;
        let is_ready = "wait volumesnapshots -l keelson.dev/set-aside --for=jsonpath={.status.readyToUse}=true";
        eventually("the old data is set aside", || {
            setup.machines[old].kubectl(is_ready)
        })?;
        setup.type_on(old, Block::AfterFailover)?;
    }
    outages.sort();
    println!(
        "the first query: median {:.1?}, worst {:.1?}",
        outages[outages.len() / 2],
        outages[outages.len() - 1]
    );
    Ok(())
}

/// Returns the time from the first acknowledged write that is missing to the last one. Nothing
/// after a gap may be present.
pub(super) fn lost_time(written: &[(String, Instant)], present: &str) -> Result<Duration> {
    let lost = Vec::from_iter(written.iter().skip_while(|(id, _)| present.contains(id)));
    require(!written.is_empty(), "nothing was written")?;
    require(
        !lost.iter().any(|(id, _)| present.contains(id)),
        "the copy is not of one instant",
    )?;
    Ok(lost
        .first()
        .zip(lost.last())
        .map_or(Duration::ZERO, |(first, last)| last.1 - first.1))
}

pub fn replication_loses_nothing() -> Result<()> {
    let mut setup = Setup::new(&[])?;
    setup.machines[0].kubectl("delete statefulset db")?;
    setup.type_on(0, Block::Replication)?;
    let (sql, old) = (setup.client("pg")?, home_of(&setup.machines[0], "pg-0")?);
    let (victim, survivor) = (&setup.machines[old], &setup.machines[1 - old]);
    eventually("the replica is synchronous", || {
        require(
            sql(victim, "select sync_state from pg_stat_replication")? == "sync\n",
            "it is not",
        )
    })?;
    sql(victim, CREATE)?;
    let mut written = vec![sql(victim, INSERT)?];
    let write = || match sql(victim, INSERT) {
        Ok(id) => written.push(id),
        Err(_) => std::thread::sleep(Duration::from_millis(200)),
    };
    sampling(write, || {
        setup.inject(old, Fault::Partition)?;
        eventually("the pod is fenced", || {
            require(
                warnings(survivor)?.concat().contains("has no lease"),
                "no event",
            )
        })
    })?;
    setup.type_on(1 - old, Block::Promotion)?;
    written.push(eventually("the new primary commits", || {
        sql(survivor, INSERT)
    })?);

    setup.heal(old, Fault::Partition)?;
    let server = &setup.machines[1 - old];
    server.kubectl("delete pvc/data-pg-0 pod/pg-0")?;
    eventually("the new replica has every acknowledged row", || {
        let present = Database {
            server,
            pod: "pg-0",
        }
        .sql("select id from marks")?;
        require(
            written.iter().all(|id| present.contains(id)),
            "rows are missing",
        )
    })
}
