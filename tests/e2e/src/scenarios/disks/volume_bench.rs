//! What local volumes cost. These need several machines, so they run as long scenarios.

use std::time::{Duration, Instant};

use keelson_harness::{FileSystem, Result, eventually};
use serde_json::json;

use super::backups::{agent, keelson};
use super::database::{self, Database};
use super::failover::postgres::Setup;
use super::postgres::{NODES, begin, home, sampling};
use super::{Site, claim, create, new_disk, prepare, start};

const ROUNDS: usize = 5;
const IDLE_VOLUMES: usize = 100;
const IDLE_TIME: Duration = Duration::from_secs(30);

/// Measures one database in the class `standard`, and again when it is converted to `sized`.
/// `SCALE=340` gives 5 GB.
pub fn postgres() -> Result<()> {
    let (site, scale) = (
        Site::new()?,
        std::env::var("SCALE").map_or(Ok(10), |scale| scale.parse::<u32>())?,
    );
    let (workers, size) = (
        [site.fleet.machine(NODES[0])?, site.fleet.machine(NODES[1])?],
        format!("{}Mi", 1800 + 18 * scale),
    );
    let server = begin(
        &site,
        workers.each_ref(),
        ["standard", &size],
        |container| container["args"] = json!(["-cshared_buffers=128MB"]),
    )?;
    let database = Database {
        server: &server,
        pod: "db-0",
    };
    database.initialize(scale)?;
    print!("{}", database.run("du -sh /var/lib/postgresql/data")?);
    let rate = |what: &str| -> Result<()> {
        let pgbench = "killall pgbench; pgbench --no-vacuum --client=4 --time=20 | grep ^tps";
        database
            .run(pgbench)
            .map(|printed| print!("{what}: {printed}"))
    };
    let measure = |what: &str, action: &dyn Fn() -> Result<String>| -> Result<()> {
        let (rows, begun) = (database.rows_under_load()?, Instant::now());
        let mut responses = vec![begun];
        sampling(
            || responses.extend(database.sql("select 1").map(|_| Instant::now())),
            || {
                action()
                    .and_then(|_| eventually("PostgreSQL responds", || database.sql("select 1")))
            },
        )?;
        responses.push(Instant::now());
        let pause = responses
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or_default();
        println!(
            "{what}: {:.1?} in all, {pause:.1?} without a response",
            begun.elapsed()
        );
        assert!(rows.is_subset(&database.rows()?), "rows are missing");
        Ok(())
    };
    let command = |words: &str| keelson(&site, &server, words);
    let move_over = || {
        command(&format!(
            "volume move db --to={}",
            NODES[1 - home(&server)?]
        ))
    };
    rate("standard")?;
    measure(
        "standard, a move to a node without the container image",
        &move_over,
    )?;
    measure("the conversion", &|| command("volume convert db"))?;
    rate("sized")?;
    measure("sized, a restart in place", &|| {
        server.kubectl("delete pod db-0")
    })?;
    measure("sized, a move", &move_over)?;
    for worker in &workers {
        print!(
            "{}",
            worker
                .shell(&format!(
                    "grep -rh 'copied a volume' {}/var/log/keelson",
                    worker.cluster.root().display()
                ))
                .unwrap_or_default()
        );
    }
    for name in ["first", "second", "third"] {
        measure(&format!("the {name} snapshot"), &|| {
            command(&format!("volume snapshot db --name={name}"))
        })?;
        rate("sized, just after it")?;
        server.kubectl(&format!("delete volumesnapshot {name}"))?;
    }
    server
        .kubectl("get events --field-selector=reason=SnapshotTaken")
        .map(|events| print!("{events}"))
}

/// Runs pgbench on a database of each class in turn: first on the host's disk, and then on one of
/// XFS, which is a loop device.
pub fn commits() -> Result<()> {
    for file_system in [None, Some(FileSystem::Xfs)] {
        let site = Site::new()?;
        let server = site.fleet.machine("server")?;
        let _disk = file_system
            .map(|kind| new_disk(&server, kind, true))
            .transpose()?;
        start(&server, "up")?;
        prepare(&server)?;
        let image = site.fleet.on_the_wire(|| {
            site.registry
                .push(&keelson_harness::postgres()?, "postgres", "1")
        })?;
        let databases = ["standard", "sized"].map(|class| Database {
            server: &server,
            pod: class,
        });
        for database @ Database { pod: class, .. } in &databases {
            let (mut claim, mut pod) = (claim(class), database::pod(&image));
            claim["spec"]["storageClassName"] = json!(class);
            pod["metadata"]["name"] = json!(class);
            pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"] = json!(class);
            pod["spec"]["containers"][0]["args"] =
                json!(["-cshared_buffers=128MB", "-cmax_wal_size=256MB"]);
            create(&server, "persistentvolumeclaims", &claim)?;
            create(&server, "pods", &pod)?;
            database.initialize(10)?;
        }
        for clients in [1, 4] {
            let mut rates = [Vec::new(), Vec::new()];
            for (index, database) in databases.iter().enumerate().cycle().take(2 * ROUNDS) {
                let pgbench = format!(
                    "pgbench --no-vacuum --client={clients} --time=4 | grep ^tps | cut -d' ' -f3"
                );
                rates[index].push(database.run(&pgbench)?.trim().parse::<f64>()?);
            }
            rates
                .iter_mut()
                .for_each(|rates| rates.sort_by(f64::total_cmp));
            let [standard, sized] = &rates;
            let share = 100.0 * sized[ROUNDS / 2] / standard[ROUNDS / 2];
            println!(
                "disk {file_system:?}, {clients} clients: standard {standard:.0?}, sized {sized:.0?}: {share:.0} %"
            );
        }
    }
    Ok(())
}

/// Runs pgbench on the manual's database, with and without its standby in turn: at full speed, and
/// at a fixed rate for the latency.
pub fn standby() -> Result<()> {
    let setup = Setup::new(&[])?;
    let database = Database {
        server: &setup.machines[0],
        pod: "db-0",
    };
    database
        .run("psql -c \"alter system set max_wal_size = '128MB'\" -c 'select pg_reload_conf()'")?;
    database.initialize(5)?;
    for has_standby in [true, false].repeat(3) {
        database.server.kubectl(&format!(
            "annotate --overwrite pvc data-db-0 keelson.dev/standby={has_standby}"
        ))?;
        if has_standby {
            setup.await_standby()?;
        }
        for rate in ["", "--rate=200"] {
            let pgbench = format!(
                "pgbench --no-vacuum --client=4 --time=20 {rate} | grep -E '^(tps|latency av|rate)'"
            );
            println!(
                "standby {has_standby}: {}",
                database.run(&pgbench)?.replace('\n', "; ")
            );
        }
    }
    Ok(())
}

/// Prints the CPU time of a node's agent, and of the whole machine, without volumes and with a
/// hundred. They take 30 GiB.
pub fn idle() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    start(&server, "up")?;
    let ticks = format!(
        "awk '{{ print $14 + $15 }}' /proc/{}/stat; awk 'NR == 1 {{ print $2 + $3 + $4 + $7 + $8 }}' /proc/stat",
        agent(&server)?
    );
    let read = || {
        Result::Ok(
            server
                .shell(&ticks)?
                .lines()
                .map(str::parse)
                .collect::<std::result::Result<Vec<f64>, _>>()?,
        )
    };
    let measure = |volumes: usize| -> Result<()> {
        // The first period has the rest of the work before.
        std::thread::sleep(IDLE_TIME);
        let before = read()?;
        std::thread::sleep(IDLE_TIME);
        let after = read()?;
        let [agent, machine] =
            [0, 1].map(|index| (after[index] - before[index]) / IDLE_TIME.as_secs_f64());
        println!(
            "{volumes} volumes: the agent takes {agent:.2} % of a core, and the machine {machine:.2} %"
        );
        Ok(())
    };
    measure(0)?;
    for index in 0..IDLE_VOLUMES {
        let mut claim = claim(&format!("idle-{index}"));
        claim["metadata"]["annotations"] =
            json!({ "volume.kubernetes.io/selected-node": "node-1" });
        claim["spec"]["storageClassName"] = "sized".into();
        claim["spec"]["resources"]["requests"]["storage"] = "1Mi".into();
        create(&server, "persistentvolumeclaims", &claim)?;
        eventually("the volume is mounted", || {
            server.shell(&format!(
                "test $(grep -c /.sized/mounts/ /proc/self/mounts) -gt {index}"
            ))
        })?;
    }
    measure(IDLE_VOLUMES)
}
