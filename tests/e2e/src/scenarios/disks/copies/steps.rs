//! What happens to the volume. All machines are on before and after each step.

use keelson_harness::{Machine, Result, eventually, require};
use rand::RngExt;
use serde::{Deserialize, Serialize};

use super::super::backups::assert_fails;
use super::super::retired::damage_primary;
use super::super::volume_moves::volume;
use super::super::{images_of, start};
use super::administrator::delete_claim;
use super::site::{NODES, Site};

/// A number chooses one of the cluster's backups.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Step {
    Pair,
    Unpair,
    BackUp,
    Restore(usize),
    Move,
    /// Bytes of the standby are flipped before the volume moves there.
    MoveToDamage,
    /// The primary gets a bad block before the volume moves to its standby.
    MoveFromDamage,
    /// The same, with a power cut in between, after which the two nodes have to find what differs.
    MoveFromDamageAfterCut,
    PowerCut,
    FailOver,
    /// Bytes of the standby are flipped while the primary is off, and a failover is tried before
    /// that returns.
    FailOverToDamage,
    /// The cluster is restored before the old primary returns.
    FailOverAndRestore(usize),
    RollBack,
    /// The standby misses the rollback, and the primary then dies.
    RollBackAndFailOver,
    /// The primary's disk goes back to before its last start.
    OlderDisk,
    OlderDiskAndRestore(usize),
    /// The primary's machine starts without the folder of its volumes, and gets that at its next
    /// start.
    LateDisk,
    /// The volume moves away and back, and its disk then goes back to before that.
    OlderDiskAfterMoves,
    /// The server's disk goes back to before a failover, and the old primary then returns.
    OlderServer,
    DeleteAndUndelete,
    /// The volume is backed up, and deleted for good. The cluster is then restored with its
    /// volumes.
    DeleteAndRestore,
    /// The other machine is removed, wiped and joined again, unless `keelson node remove` refuses.
    ReplaceOther,
    /// The server that takes the scheduled backups is lost with its disk, and a bare machine is
    /// restored from the newest one.
    LoseBackupServer,
    /// A second server joins and takes the scheduled backups, and is then removed.
    ReplaceBackupServer,
}

impl Step {
    pub fn all(chance: &mut impl RngExt) -> [Step; 24] {
        use Step::*;
        let backup = chance.random_range(0..12);
        [
            Pair,
            Unpair,
            BackUp,
            Restore(backup),
            Move,
            MoveToDamage,
            MoveFromDamage,
            MoveFromDamageAfterCut,
            PowerCut,
            FailOver,
            FailOverToDamage,
            FailOverAndRestore(backup),
            RollBack,
            RollBackAndFailOver,
            OlderDisk,
            OlderDiskAndRestore(backup),
            LateDisk,
            OlderDiskAfterMoves,
            OlderServer,
            DeleteAndUndelete,
            DeleteAndRestore,
            ReplaceOther,
            LoseBackupServer,
            ReplaceBackupServer,
        ]
    }

    pub fn take(self, site: &mut Site) -> Result<()> {
        let home = site.home()?;
        match self {
            Step::Pair => pair(site),
            Step::Unpair => site
                .server
                .kubectl("annotate pvc db keelson.dev/standby-")
                .map(drop),
            Step::BackUp => site.back_up("--no-volumes"),
            Step::Restore(backup) => restore(site, backup),
            Step::Move => move_away(site, home),
            Step::MoveToDamage => {
                pair(site)?;
                let row = site.replicate_row()?;
                damage_standby(&site.workers[1 - home].0, &row).and_then(|()| move_away(site, home))
            }
            Step::MoveFromDamage => {
                pair(site)?;
                let row = site.replicate_row()?;
                damage_primary(&site.workers[home].0, &row).and_then(|()| move_away(site, home))
            }
            Step::MoveFromDamageAfterCut => {
                damage_and_cut(site, home).and_then(|()| move_away(site, home))
            }
            Step::PowerCut => site.switch_off(home).and_then(|()| site.switch_on(home)),
            Step::FailOver => fail_over(site, home).and_then(|()| site.switch_on(home)),
            Step::FailOverToDamage => try_damaged_standby(site, home),
            Step::FailOverAndRestore(backup) => {
                fail_over(site, home)?;
                restore(site, backup).and_then(|()| site.switch_on(home))
            }
            Step::RollBack => roll_back(site, |_| Ok(())),
            Step::RollBackAndFailOver => miss_a_rollback(site, home),
            Step::OlderDisk => go_back_in_time(site, home, |_| Ok(())),
            Step::OlderDiskAndRestore(backup) => {
                go_back_in_time(site, home, |site| restore(site, backup))
            }
            Step::LateDisk => start_without_volumes(site, home),
            Step::OlderDiskAfterMoves => undo_moves(site, home),
            Step::OlderServer => site
                .rewind_server(|site| fail_over(site, home))
                .and_then(|()| site.switch_on(home)),
            Step::DeleteAndRestore => delete_and_restore(site),
            Step::ReplaceOther => replace(site, 1 - home),
            Step::LoseBackupServer => lose_backup_server(site),
            Step::ReplaceBackupServer => replace_backup_server(site),
            Step::DeleteAndUndelete => {
                delete_claim(site)?;
                site.keelson("undelete pvc/db")?;
                site.server
                    .kubectl("scale statefulset db --replicas=1")
                    .map(drop)
            }
        }
    }
}

fn pair(site: &mut Site) -> Result<()> {
    site.server
        .kubectl("annotate pvc db keelson.dev/standby=true --overwrite")?;
    site.wait_for_standby()
}

fn restore(site: &mut Site, backup: usize) -> Result<()> {
    site.keelson("down")?;
    site.keelson(&format!(
        "restore $SAFE/{} --replace",
        backup % site.backups
    ))
    .map(drop)
}

const SCHEDULE: &str = "backup $SAFE/scheduled --every=24h --unencrypted";

fn lose_backup_server(site: &mut Site) -> Result<()> {
    site.keelson(SCHEDULE)?;
    site.write_row()?;
    site.lose_server()?;
    site.keelson("restore $SAFE/scheduled --at=now")?;
    site.write_row()?;
    site.keelson("backup --now")?;
    site.check_newest_backup()
}

fn replace_backup_server(site: &mut Site) -> Result<()> {
    let (name, second) = site.add_server()?;
    site.keelson_on(&second, SCHEDULE)?;
    site.write_row()?;
    site.keelson(&format!("node remove {name}"))?;
    second.keelson("down", &["--purge", "--yes"])?;
    eventually("the first server has taken a backup by itself", || {
        site.check_newest_backup()
    })
}

fn move_away(site: &Site, home: usize) -> Result<()> {
    site.keelson(&format!("volume move db --to {}", NODES[1 - home]))
        .map(drop)
}

fn damage_standby(machine: &Machine, row: &str) -> Result<()> {
    let places = format!(
        "grep -zaboH {row} {}/*/.standby/*/filesystem | tr '\\0:' '\\n '",
        images_of(machine)
    );
    let overwrite = "printf ROW | dd of=$image seek=$offset bs=1 conv=notrunc,fsync status=none";
    machine
        .shell(&format!(
            "{places} | while read image offset _; do {overwrite}; done"
        ))
        .map(drop)
}

fn damage_and_cut(site: &mut Site, home: usize) -> Result<()> {
    pair(site)?;
    let (row, machine) = (site.replicate_row()?, &site.workers[home].0);
    let search = format!(
        "grep -qzF {row} {0}/*/.baselines/*/filesystem && sync -f {0}/*/.baselines",
        images_of(machine)
    );
    eventually("the primary has noted what the standby has", || {
        machine.shell(&search)
    })?;
    damage_primary(machine, &row)?;
    machine.shell(&format!("sync -f {}", images_of(machine)))?;
    site.switch_off(home)?;
    site.switch_on(home)?;
    eventually("the pod runs again", || site.in_pod("true")).map(drop)
}

/// Leaves the old primary off.
fn fail_over(site: &mut Site, home: usize) -> Result<()> {
    pair(site)?;
    site.replicate_row()?;
    site.switch_off(home)?;
    site.keelson("volume failover db --machine-is-off --yes")?;
    site.write_row().map(drop)
}

fn try_damaged_standby(site: &mut Site, home: usize) -> Result<()> {
    pair(site)?;
    let row = site.replicate_row()?;
    site.switch_off(home)?;
    damage_standby(&site.workers[1 - home].0, &row)?;
    assert_fails(
        site.keelson("volume failover db --machine-is-off --yes"),
        "add --accept-damage",
    );
    site.switch_on(home)?;
    let search = format!(
        "! grep -qzF {} {}/*/.standby/*/filesystem",
        row.replacen("row", "ROW", 1),
        images_of(&site.workers[1 - home].0)
    );
    eventually("the standby is repaired", || {
        site.workers[1 - home].0.shell(&search)
    })
    .map(drop)
}

fn roll_back(site: &mut Site, before: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
    let name = site.write_row()?;
    site.keelson(&format!("volume snapshot db --name={name}"))?;
    let discarded = if site.has_standby()? {
        site.replicate_row()?
    } else {
        site.write_row()?
    };
    before(site)?;
    site.keelson(&format!("volume rollback db --to={name} --yes"))?;
    site.ledger.do_without(&discarded);
    Ok(())
}

fn miss_a_rollback(site: &mut Site, home: usize) -> Result<()> {
    pair(site)?;
    roll_back(site, |site| site.switch_off(1 - home))?;
    site.switch_off(home)?;
    site.switch_on(1 - home)?;
    eventually("the standby has reported", || {
        site.server
            .kubectl("get pv --output=yaml")
            .and_then(|all| require(all.contains("lacksRollback"), all))
    })?;
    assert_fails(
        site.keelson("volume failover db --machine-is-off --yes"),
        "from before the last rollback",
    );
    site.switch_on(home)
}

/// `meanwhile` runs while the machine is off, before it starts with the older disk.
fn go_back_in_time(
    site: &mut Site,
    home: usize,
    meanwhile: impl FnOnce(&mut Site) -> Result<()>,
) -> Result<()> {
    site.switch_off(home)?;
    site.power_on(home)?;
    let before = site.copy_disk(home)?;
    site.up(home)?;
    let later = if site.has_standby()? {
        site.replicate_row()?
    } else {
        site.write_row()?
    };
    site.switch_off(home)?;
    site.workers[home].1.replace_by(&before)?;
    site.ledger
        .lose_unless_on(&later, &site.workers[1 - home].0)?;
    meanwhile(site)?;
    site.switch_on(home)
}

fn undo_moves(site: &mut Site, home: usize) -> Result<()> {
    let before = site.copy_disk(home)?;
    move_away(site, home)?;
    site.write_row()?;
    move_away(site, 1 - home)?;
    eventually("the pod runs again", || site.in_pod("true"))?;
    site.switch_off(home)?;
    site.workers[home].1.replace_by(&before)?;
    site.switch_on(home)
}

fn delete_and_restore(site: &mut Site) -> Result<()> {
    let name = volume(&site.server)?["metadata"]["name"].take();
    let name = name.as_str().ok_or("the volume has no name")?;
    site.back_up("")?;
    site.write_row()?;
    delete_claim(site)?;
    site.server.kubectl(&format!(
        "wait pv {name} --for=jsonpath={{.status.phase}}=Released --timeout=120s"
    ))?;
    site.server
        .kubectl(&format!("annotate pv {name} keelson.dev/keep-deleted-"))?;
    site.server
        .kubectl(&format!("wait pv {name} --for=delete --timeout=120s"))?;
    restore(site, site.backups - 1)
}

fn start_without_volumes(site: &mut Site, home: usize) -> Result<()> {
    restart_after(site, home, "mv volumes volumes.late && mkdir volumes")?;
    eventually("the volume is missed", || {
        assert!(
            site.in_pod("true").is_err(),
            "a pod has started without the volume's disk"
        );
        let said = site.why();
        require(
            said.contains(" is missing") || said.contains("or the disk of"),
            said,
        )
    })?;
    eventually("the volume is listed as unusable", || {
        let listed = site.keelson("volumes")?;
        require(
            listed.contains(" Lost ") || listed.contains(" Outdated "),
            listed,
        )
    })?;
    assert_fails(
        site.keelson("volume accept db --yes"),
        "nothing was changed",
    );
    restart_after(
        site,
        home,
        "mv volumes $(mktemp -d early.XXX) && mv volumes.late volumes",
    )?;
    eventually("the pod runs again", || site.in_pod("true")).map(drop)
}

/// Cuts a machine's power, and runs a line of shell in the directory of its agent before it starts
/// again.
fn restart_after(site: &mut Site, node: usize, line: &str) -> Result<()> {
    site.switch_off(node)?;
    site.power_on(node)?;
    let machine = &site.workers[node].0;
    let root = machine.cluster.root().display();
    machine.shell(&format!(
        "cd {root}/var/lib/keelson/nodes/*/agent && {line} && sync -f ."
    ))?;
    site.up(node)
}

fn replace(site: &mut Site, node: usize) -> Result<()> {
    if let Err(error) = site.keelson(&format!("node remove {}", NODES[node])) {
        println!("     {error}");
        return site
            .server
            .kubectl(&format!("uncordon {}", NODES[node]))
            .map(drop);
    }
    let machine = &site.workers[node].0;
    machine.keelson("down", &["--purge", "--yes"])?;
    site.ledger.forget_discarded();
    start(machine, &site.server.invitation("worker")?).map(drop)
}
