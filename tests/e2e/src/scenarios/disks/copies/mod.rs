//! Sequences of what happens to the copies of one volume, with real processes on real disks.
//!
//! A pod takes marked rows between the [`steps`]. After each step an [`administrator`] does what
//! the commands advise, and what the pod and the disks have is compared with the [`ledger`] of
//! acknowledged rows.

mod administrator;
mod ledger;
mod site;
mod steps;

use keelson_harness::{Result, catching, eventually, require};
use keelson_volumes::Volume;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use site::Site;
use steps::Step;

use super::backups::{assert_fails, assert_says};
use super::retired_copies;
use super::volume_moves::volume;
use crate::scenarios::machines;

/// Nobody erases the copies that are kept, so more steps could fill the machines' disks.
const MAX_STEPS: usize = 8;

/// The newest copy is one of which the restored objects know nothing: that of a failover, and then
/// that of another volume.
pub fn outlast_a_restore_from_before_the_pair() -> Result<()> {
    assert_eq!(
        play(&[Step::FailOverAndRestore(0), Step::Restore(0)])?,
        ["recover"; 2]
    );
    Ok(())
}

pub fn outlast_older_disks() -> Result<()> {
    let steps = [
        Step::OlderDisk,
        Step::BackUp,
        Step::RollBackAndFailOver,
        Step::OlderDiskAndRestore(1),
    ];
    assert_eq!(play(&steps)?, ["accept", "recover"]);
    Ok(())
}

/// The newest copy is one that had been released, and then that of a failover which the server has
/// forgotten.
pub fn outlast_lost_successors() -> Result<()> {
    let steps = [
        Step::OlderDiskAfterMoves,
        Step::DeleteAndUndelete,
        Step::DeleteAndRestore,
        Step::OlderServer,
    ];
    assert_eq!(play(&steps)?, ["recover"; 3]);
    Ok(())
}

/// The restored volume is first back on its old node, and gets a standby where it has left an
/// image. It then follows a move by itself. At last its newest copy is a standby, on the node that
/// the backup has as the primary.
pub fn outlast_a_restore_from_before_a_move() -> Result<()> {
    use Step::*;
    let steps = [
        MoveToDamage,
        FailOverAndRestore(0),
        Pair,
        Move,
        Restore(0),
        Pair,
        ReplaceOther,
        OlderDiskAndRestore(0),
    ];
    assert_eq!(play(&steps)?, ["recover"]);
    Ok(())
}

/// The volume's folder is missing at first. Later the damaged standby is repaired when its primary
/// returns, and then takes over.
pub fn outlast_damage() -> Result<()> {
    assert!(play(&[Step::LateDisk, Step::FailOverToDamage, Step::FailOver])?.is_empty());
    Ok(())
}

/// The copy from before a move is the last one when the new node dies.
pub fn outlast_a_lost_node() -> Result<()> {
    let mut site = Site::start()?;
    site.keelson("volume move db --to right")?;
    settle(&site, &mut Vec::new())?;
    site.switch_off(1)?;
    assert_fails(site.keelson("node remove left"), "may be its last copy");
    assert_says(
        &site.keelson("node remove right --force")?,
        "lost with right: volume pvc-",
    );
    let last = eventually("the last copy is kept", || {
        let all = retired_copies(&site.server)?;
        all.iter()
            .find(|copy| !copy.gives_way())
            .cloned()
            .ok_or_else(|| format!("{all:?}").into())
    })?;
    assert_says(&site.why(), "lists an older copy");
    administrator::recover(&site, &last.id)?;
    site.ledger
        .check_start(&eventually("a pod runs", || site.in_pod("cat /data/rows"))?)
}

/// The deleted volume has a row that its standby lacks, and both are newer than the backup.
pub fn outlast_a_deletion_beside_a_standby() -> Result<()> {
    assert_eq!(
        play(&[Step::Pair, Step::DeleteAndRestore])?.last(),
        Some(&"recover")
    );
    Ok(())
}

/// The schedule goes on whichever server has taken its backups, and the standby keeps up.
pub fn outlast_the_server_of_their_backups() -> Result<()> {
    assert!(
        play(&[
            Step::ReplaceBackupServer,
            Step::Pair,
            Step::LoseBackupServer
        ])?
        .is_empty()
    );
    Ok(())
}

/// `PLAY` has the steps of a failed sequence, as that prints them, and takes the place of the
/// seeds.
pub fn seeded() -> Result<()> {
    if let Ok(steps) = std::env::var("PLAY") {
        return play(&serde_json::from_str::<Vec<Step>>(&steps)?).map(drop);
    }
    for seed in machines::seeds("0..3")? {
        let mut chance = StdRng::seed_from_u64(seed);
        let mut draw = || Step::all(&mut chance).choose(&mut chance).copied();
        let steps =
            Vec::from_iter(std::iter::from_fn(&mut draw).take(machines::steps()?.min(MAX_STEPS)));
        println!("seed {seed}");
        play(&steps).map_err(|error| format!("SEEDS={seed}..{}: {error}", seed + 1))?;
    }
    Ok(())
}

/// Returns what the administrator had to choose.
fn play(steps: &[Step]) -> Result<Vec<&'static str>> {
    let (mut site, mut choices) = (Site::start()?, Vec::new());
    for (index, step) in steps.iter().enumerate() {
        let outcome = catching(|| {
            println!("  {}. {step:?}", index + 1);
            site.write_row()?;
            step.take(&mut site)?;
            settle(&site, &mut choices)
        });
        let taken = serde_json::to_string(&steps[..=index])?;
        outcome.map_err(|error| format!("{error}\nPLAY='{taken}'\n{}", site.report()))?;
    }
    Ok(choices)
}

/// Follows the advice until a pod runs, and checks what that has found, and what the disks have.
fn settle(site: &Site, choices: &mut Vec<&'static str>) -> Result<()> {
    let found = eventually("a pod runs", || {
        choices.extend(
            administrator::follow_advice(site)?
                .inspect(|choice| println!("     keelson volume {choice}")),
        );
        // A pod that was running goes on while its volume waits.
        let hold = Volume::of_value(&volume(&site.server)?).hold();
        require(hold.is_none(), format!("the volume is {hold:?}"))?;
        site.in_pod("cat /data/rows")
    })?;
    site.ledger.check_start(&found)?;
    if site.has_standby()? {
        site.wait_for_standby()?;
    }
    // A search misses a copy that is being renamed.
    eventually("each row is on a disk", || {
        site.ledger.check_disks(&site.rows_on_disks()?)
    })
}
