//! The store alone, on a disk whose power is cut at seeded moments under writes, checkpoints,
//! compactions, defragmentations and snapshot transfers. After each cut it must start without a
//! repair, and have every acknowledged write.

mod members;
mod writes;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keelson_harness::{
    Disk, FileSystem, Result, Scenario, on_a_machine_of_its_own, run as run_command,
    scratch_directory,
};
use members::Members;
use nix::mount::{MntFlags, MsFlags};
use nix::sched::CloneFlags;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use writes::{Progress, Writer};

use super::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::apart("store-power-cuts", || on_a_machine_of_its_own(quick)),
    Scenario::apart("store-power-cuts-find-a-planted-bug", || {
        on_a_machine_of_its_own(planted)
    })
    .slow(),
];
pub const LONG: Scenario<World> =
    Scenario::apart("thousand-power-cuts", || on_a_machine_of_its_own(long));

/// One disk takes so many, so that sled reuses its segments and the log its files.
const CUTS_FOR_EACH_SEED: u32 = 10;
const WRITERS: u64 = 4;
/// sled's writes stay in the page cache until a checkpoint, as they did when `sync_file_range` was
/// replaced by nothing.
const PLANTED: &str = "unsynced-state";

fn quick() -> Result<()> {
    // Both file systems, and one member and three.
    [0, 1, 2]
        .into_iter()
        .try_for_each(|seed| run(seed, 4, None))
}

/// What a member says about the damage depends on which pages were lost. So the bug counts as found
/// when a seed fails that passes both without the cuts and without the bug.
fn planted() -> Result<()> {
    let mut of_one_member = (0..200).filter(|seed| seed % 3 != 2);
    let found = of_one_member
        .find_map(|seed| Some((seed, run(seed, CUTS_FOR_EACH_SEED, Some(PLANTED)).err()?)));
    let (seed, error) = found.ok_or("the planted bug was not found")?;
    println!("with the planted bug, {error}");
    run(seed, 0, Some(PLANTED))?;
    run(seed, CUTS_FOR_EACH_SEED, None)
}

fn long() -> Result<()> {
    let seeds = std::env::var("SEEDS").unwrap_or_else(|_| "0..100".to_owned());
    let (first, end) = seeds.split_once("..").ok_or("SEEDS is FIRST..END")?;
    let bug = std::env::var_os("PLANT").map(|_| PLANTED);
    let cuts = std::env::var("CUTS").map_or(Ok(CUTS_FOR_EACH_SEED), |cuts| cuts.parse())?;
    let mut failed = Vec::new();
    for seed in first.parse()?..end.parse()? {
        match run(seed, cuts, bug) {
            Ok(()) => println!("seed {seed}: {cuts} cuts lost nothing"),
            Err(error) => {
                println!("{error}");
                failed.push(seed);
            }
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("these seeds failed: {failed:?}").into())
    }
}

fn run(seed: u64, cuts: u32, bug: Option<&str>) -> Result<()> {
    // No other test's mount namespace shall keep this disk mounted.
    nix::sched::unshare(CloneFlags::CLONE_NEWNS)?;
    nix::mount::mount::<str, _, str, str>(
        None,
        "/",
        None,
        MsFlags::MS_REC | MsFlags::MS_PRIVATE,
        None,
    )?;
    let mut random = StdRng::seed_from_u64(seed);
    let file_system = if seed.is_multiple_of(2) {
        FileSystem::Ext4
    } else {
        FileSystem::Xfs
    };
    let directory = scratch_directory()?;
    // A cut loses the same wherever the disk's file is, and in memory a sync costs nothing.
    let _memory = Tmpfs::mount(directory.path())?;
    let mount_point = directory.path().join("disk");
    let disk = Disk::format(file_system, 2 << 30, &mount_point)?;
    let mut members = Members::new(&mount_point, if seed % 3 == 2 { 3 } else { 1 }, bug);
    let mut writers: Vec<Writer> = (0..WRITERS)
        .map(|number| Writer::new(number, random.random()))
        .collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    for cut in 0..=cuts {
        let mut life = async || {
            disk.mount()?;
            members.checkpoint_entries = [50, 400, 10_000][random.random_range(0..3)];
            if cut < cuts && random.random_bool(0.15) {
                cut_while_starting(&disk, &mut members, &mut random).await?;
            }
            if let Ok(kept) = std::env::var("KEEP") {
                run_command(
                    "sh",
                    &[
                        "-c",
                        r#"rm -rf "$1"; cp -a "$0" "$1""#,
                        &mount_point.to_string_lossy(),
                        &format!("{kept}/{seed}"),
                    ],
                    None,
                )?;
            }
            members.start_all()?;
            for url in members.ready().await? {
                for writer in &mut writers {
                    writer.check(&url).await?;
                }
            }
            if cut < cuts {
                write_until_cut(&disk, &mut members, &mut writers, &mut random).await?;
            }
            members.kill_all();
            disk.unmount()
        };
        runtime.block_on(life()).map_err(|error| {
            format!("seed {seed} on {file_system:?}, after {cut} cuts: {error}")
        })?;
    }
    Ok(())
}

struct Tmpfs<'a>(&'a Path);

impl<'a> Tmpfs<'a> {
    fn mount(path: &'a Path) -> Result<Self> {
        nix::mount::mount(
            Some("none"),
            path,
            Some("tmpfs"),
            MsFlags::empty(),
            Some("size=2g"),
        )?;
        Ok(Self(path))
    }
}

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(self.0, MntFlags::MNT_DETACH);
    }
}

/// Recovery writes too.
async fn cut_while_starting(disk: &Disk, members: &mut Members, random: &mut StdRng) -> Result<()> {
    members.start_all()?;
    // This chooses the moment of the fault, and waits for nothing.
    tokio::time::sleep(Duration::from_millis(random.random_range(0..400))).await;
    disk.write_back(|_| random.random_bool(0.5))?;
    disk.cut()?;
    members.kill_all();
    disk.unmount()?;
    disk.mount()
}

async fn write_until_cut(
    disk: &Disk,
    members: &mut Members,
    writers: &mut [Writer],
    random: &mut StdRng,
) -> Result<()> {
    let progress = Progress {
        acknowledged: AtomicU64::new(0),
        is_cut: AtomicBool::new(false),
    };
    let url = members.url(0);
    let writes = random.random_range(20..700);
    // It falls behind the log, and gets a snapshot around the time of the cut.
    let away = (members.count() > 1 && random.random_bool(0.6))
        .then(|| random.random_range(1..members.count()));
    let (returns_before, share_written_back) = (
        random.random_range(0..60),
        [0.0, 0.5, 1.0][random.random_range(0..3)],
    );
    let cut = async {
        away.into_iter().for_each(|member| members.kill(member));
        progress.reach(writes - returns_before.min(writes)).await?;
        away.into_iter()
            .try_for_each(|member| members.start(member))?;
        progress.reach(writes).await?;
        disk.write_back(|_| random.random_bool(share_written_back))?;
        // A file system that is shut down may report success for a sync that it has abandoned.
        progress.is_cut.store(true, Ordering::Release);
        disk.cut()
    };
    let writing = futures::future::join_all(
        writers
            .iter_mut()
            .map(|writer| writer.write(&url, &progress)),
    );
    tokio::select! {
        outcome = cut => outcome,
        _ = writing => Err("the writers have ended".into()),
    }
}
