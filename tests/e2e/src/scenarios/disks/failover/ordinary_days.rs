//! The manual's PostgreSQL through the events that are commoner than a pulled plug. The times are
//! printed, and not checked.

use std::time::{Duration, Instant};

use keelson_harness::{Result, eventually, eventually_within};
use keelson_volumes::standby::SET_ASIDE;

use super::super::backups::assert_says;
use super::super::database::Database;
use super::super::postgres::sampling;
use super::super::{get, start};
use super::postgres::{Fault, INSERT, STATED_LOSS, Setup, lost_time};
use super::{NODES, home_of, require};

fn prepared() -> Result<Setup> {
    let setup = Setup::with_data_disks()?;
    setup.create_tables().map(|()| setup)
}

/// Has `event` happen to the database's server, while pgbench and a client on the other one write.
/// Returns the index of that server.
fn survive(
    setup: &Setup,
    what: &str,
    may_lose: bool,
    event: impl FnOnce(usize) -> Result<()> + Send,
) -> Result<usize> {
    setup.await_standby()?;
    let (sql, old) = (
        setup.client("db")?,
        eventually("the pod is bound", || home_of(&setup.machines[0], "db-0"))?,
    );
    let survivor = &setup.machines[1 - old];
    let insert = || sql(survivor, INSERT).map(|id| (id, Instant::now()));
    let mut written = vec![eventually("PostgreSQL commits", insert)?];
    let database = Database {
        server: survivor,
        pod: "db-0",
    };
    let acknowledged = database.rows_under_load()?;
    let write = || {
        written.extend(insert());
        std::thread::sleep(Duration::from_millis(100));
    };
    let last = sampling(write, || {
        event(old)?;
        eventually("PostgreSQL commits on the other machine", || {
            require(home_of(survivor, "db-0")? != old, "the pod has not moved")
                .and_then(|()| insert())
        })
    })?;
    written.push(last);
    database.check(&if may_lose {
        Default::default()
    } else {
        acknowledged
    })?;
    let gap = |index: &usize| {
        written[*index]
            .1
            .saturating_duration_since(written[index - 1].1)
    };
    let resumed = (1..written.len())
        .max_by_key(gap)
        .ok_or("nothing was written")?;
    let present = eventually("the rows are read", || {
        sql(survivor, "select id from marks")
    })?;
    let lost = written
        .iter()
        .filter(|(id, _)| !present.contains(id))
        .count();
    println!(
        "{what}: {:.1?} between two commits; {lost} of {} acknowledged rows are lost",
        gap(&resumed),
        written.len()
    );
    require(
        lost == 0 || (may_lose && lost_time(&written[..resumed], &present)? <= STATED_LOSS),
        "too much is lost",
    )?;
    Ok(old)
}

pub fn lose_no_row() -> Result<()> {
    let setup = prepared()?;
    let machines = &setup.machines;
    machines[0].kubectl("create poddisruptionbudget db --selector=app=db --min-available=1")?;
    let old = survive(&setup, "a shutdown", false, |old| {
        machines[old].keelson("down", &[]).map(drop)
    })?;
    start(&machines[old], "up")?;
    machines[0].kubectl("delete poddisruptionbudget db")?;

    let drain = |old: usize| {
        machines[0]
            .keelson("node", &["drain", NODES[old], "--keep-volumes"])
            .map(drop)
    };
    let old = survive(&setup, "the drain of a reboot", false, drain)?;
    machines[0].kubectl(&format!("uncordon {}", NODES[old]))?;
    let old = survive(&setup, "kubectl drain", false, |old| {
        machines[0]
            .kubectl(&format!("drain {}", NODES[old]))
            .map(drop)
    })?;
    machines[0].kubectl(&format!("uncordon {}", NODES[old]))?;

    setup.await_standby()?;
    machines[2].halt()?;
    for words in [
        &["volumes"][..],
        &["status"],
        &["why", "pvc/data-db-0"],
        &["plan", "lose", NODES[1 - old]],
    ] {
        eventually(
            &format!("{words:?} promises no failover without the witness"),
            || {
                let said = machines[0]
                    .keelson(words[0], &words[1..])
                    .unwrap_or_else(|error| error.to_string());
                require(
                    said.contains("no majority without") || said.contains("has a majority again"),
                    said,
                )
            },
        )?;
    }
    Ok(())
}

pub fn outlive_their_disks() -> Result<()> {
    let mut setup = prepared()?;
    for _ in NODES {
        let old = survive(&setup, "a dead disk", true, |old| {
            setup.machines[old].within(|| setup.disks[old].cut())
        })?;
        setup.heal(old, Fault::PulledPlug)?;
        setup.await_standby()?;
        setup.machines[0].kubectl(&format!("delete volumesnapshots -l {SET_ASIDE}"))?;
    }
    Ok(())
}

/// The pod is deleted before its lease has lapsed, so its node is never fenced.
pub fn outlive_a_forced_deletion() -> Result<()> {
    let setup = prepared()?;
    let event = |old: usize| {
        setup.inject(old, Fault::PulledPlug)?;
        eventually("the pod is deleted", || {
            setup.machines[1 - old].kubectl("delete pod db-0 --force --wait=false")
        })
        .map(drop)
    };
    survive(&setup, "a pulled plug and a forced deletion", true, event).map(drop)
}

/// The database's server loses the API, and keeps its lease through the witness.
pub fn outlive_a_broken_link() -> Result<()> {
    let setup = prepared()?;
    setup.await_standby()?;
    let (sql, old) = (
        setup.client("db")?,
        eventually("the pod is bound", || home_of(&setup.machines[0], "db-0"))?,
    );
    let (cut_off, other) = (&setup.machines[old], &setup.machines[1 - old]);
    eventually("PostgreSQL commits", || sql(cut_off, INSERT))?;
    // Without its member for a moment, the machine does not lead the store.
    cut_off.within(|| cut_off.suspend("raftstore"))?;
    let address =
        eventually("the API responds", || get(other, "pods/db-0"))?["status"]["hostIP"].take();
    let rule = format!(
        "type filter hook prerouting priority -400; ip saddr {} drop;",
        address.as_str().ok_or("no address")?
    );
    other.shell(&format!(
        "echo 'table inet cut {{ chain cut {{ {rule} }}; }}' | nft -f -"
    ))?;
    eventually("the other server leads", || {
        other.kubectl("annotate pvc data-db-0 --overwrite link=cut")
    })?;
    cut_off.within(|| cut_off.resume())?;
    eventually_within(
        Duration::from_secs(400),
        "the standby is three minutes behind",
        || {
            let listed = other.keelson("volumes", &[])?;
            require(listed.contains("(3m"), listed)
        },
    )?;
    sql(cut_off, INSERT)?;
    assert_says(
        &other.keelson("volume", &["failover", "data-db-0", "--yes"])?,
        "failed over",
    );
    require(sql(cut_off, INSERT).is_err(), "the old pod still commits")?;
    eventually("PostgreSQL commits on the other machine", || {
        sql(other, INSERT)
    })
    .map(drop)
}
