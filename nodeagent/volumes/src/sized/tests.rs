//! Real images on a small disk of ext4, which gets a pool in a file, and on one of XFS.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use keelson_volumes::copier::frame;
use keelson_volumes::storage::sized::{Mode, Shape};
use nix::sched::{CloneFlags, unshare};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::mirror::Mirror;
use super::snapshots::{self, Order};
use super::{Images, Mtimes, Pool, Slot, xfs};
use crate::agent::Request;
use crate::extents;
use crate::kernel::Disk;
use crate::moves::{self, Command, Notice, Role, Transit};

const MIB: u64 = 1 << 20;
pub const SMALL: Shape = Shape {
    mode: Mode::Filesystem,
    capacity: 250 * MIB,
};
pub const BLOCK: Shape = Shape {
    mode: Mode::Block,
    capacity: 8 * MIB,
};
const FILL_DISK: &str = "for size in 256M 16M 1M 64K 4K; do while fallocate -l $size disk/filler$((n += 1)); do :; done; done";

pub struct Node {
    pub images: Images,
    directory: tempfile::TempDir,
}

impl Node {
    /// Its mounts are in a namespace of this thread.
    pub fn new(file_system: &str) -> Node {
        unshare(CloneFlags::CLONE_NEWNS).expect("run as root");
        let directory = tempfile::tempdir().unwrap();
        let node = Node {
            images: Images {
                pool: Pool::new(&directory.path().join("disk/volumes")),
            },
            directory,
        };
        node.shell(&format!("mount --make-rprivate /; truncate -s 2G file; mkfs.{file_system} -q file; mkdir disk; mount -o loop file disk"));
        node
    }

    /// `$v` and `$w` are the paths of the volumes of these names.
    pub fn shell(&self, script: &str) -> String {
        let script =
            format!("all=disk/volumes/.sized/mounts; v=$all/v/volume; w=$all/w/volume; {script}");
        let output = std::process::Command::new("bash")
            .args(["-ec", &script])
            .current_dir(&self.directory)
            .output()
            .unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    pub fn create(&self, name: &str, shape: Shape) -> io::Result<()> {
        self.images.create(name, shape)?;
        self.images.attach(name, shape.mode).map(drop)
    }

    fn image(&self) -> File {
        self.images
            .find(&Slot::Volume("v".into()))
            .unwrap()
            .unwrap()
            .0
    }

    /// Takes the snapshot `s` of `v`, which has no pods. The script runs just before their pause.
    pub fn snapshot(&self, script: &str) -> io::Result<()> {
        let (agent, to_agent) = UnixStream::pair()?;
        std::thread::scope(move |scope| {
            scope.spawn(move || {
                while let Ok((request, _)) = frame::read(&agent) {
                    let freezers = matches!(request, Request::Pause(_))
                        .then(|| self.shell(script))
                        .map(|_| [(); 0]);
                    frame::write(&agent, &json!({"Ok": freezers}), &[]).unwrap();
                }
            });
            snapshots::take(
                &self.images,
                &to_agent,
                &[Order {
                    volume: "v".into(),
                    capacity: 0,
                    id: "s".into(),
                }],
            )
            .map(drop)
        })
    }

    fn free_mib(&self) -> u64 {
        self.shell("sync -f disk");
        Disk::of(File::open(self.directory.path().join("disk")).unwrap())
            .unwrap()
            .free
            / MIB
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.images.detach("v");
        let _ = xfs::unmount(&self.directory.path().join("disk"));
    }
}

fn on_both(test: impl Fn(&Node) -> io::Result<()>) -> io::Result<()> {
    ["ext4", "xfs"]
        .into_iter()
        .try_for_each(|file_system| test(&Node::new(file_system)))
}

#[test]
fn a_volume_holds_its_capacity_grows_and_gives_its_room_back() -> io::Result<()> {
    on_both(|node| {
        node.images.pool.create()?;
        let before = node.free_mib();
        node.create("v", SMALL)?;
        node.shell("fallocate -l 250M $v/a; ! fallocate -l 25M $v/b");
        node.images.grow(
            "v",
            Shape {
                capacity: 900 * MIB,
                ..SMALL
            },
        )?;
        node.shell("fallocate -l 650M $v/b; ! fallocate -l 25M $v/c");
        assert_eq!(
            node.create(
                "w",
                Shape {
                    capacity: 900 * MIB,
                    ..SMALL
                }
            )
            .unwrap_err()
            .kind(),
            io::ErrorKind::StorageFull
        );
        node.images.erase_now(&Slot::Volume("v".into()))?;
        assert!(
            node.free_mib() + 70 > before,
            "{} of {before} MiB are free",
            node.free_mib()
        );
        Ok(())
    })
}

#[test]
fn a_pool_in_a_file_is_written_on_a_full_disk_also_after_a_snapshot_and_fstrim() -> io::Result<()> {
    let (node, write) = (
        Node::new("ext4"),
        "dd if=/dev/zero of=$v/a bs=1M count=150 conv=notrunc,fsync",
    );
    node.create("v", SMALL)?;
    node.shell(write);
    node.snapshot("")?;
    node.shell(&format!(
        "fstrim $v || true; fstrim disk/volumes/.sized/pool || true; {FILL_DISK}; {write}; sync -f $v"
    ));
    assert_eq!(node.images.shut_down()?, [""; 0]);
    Ok(())
}

#[test]
fn a_snapshot_is_cloned_beside_its_source_and_rolled_back_to_once() -> io::Result<()> {
    on_both(|node| {
        node.create("v", SMALL)?;
        node.shell("echo early >$v/a");
        node.snapshot("echo unsynced >>$v/a")?;
        node.images.erase_now(&Slot::Snapshot("../v".into()))?;
        node.shell("echo late >>$v/a");
        node.images.create_from(
            "w",
            Shape {
                capacity: 400 * MIB,
                ..SMALL
            },
            "s",
        )?;
        node.images.attach("w", Mode::Filesystem)?;
        assert_eq!(
            node.shell("fallocate -l 395M $w/b; cat $w/a"),
            "early\nunsynced"
        );
        for expected in ["unsynced", "after"] {
            node.images.roll_back("v", SMALL, "s", "1")?;
            node.images.attach("v", Mode::Filesystem)?;
            assert_eq!(node.shell("tail -n 1 $v/a; echo after >>$v/a"), expected);
        }
        Ok(())
    })
}

#[test]
fn a_commit_sets_no_mtime_but_the_next_refresh_and_a_detach_do() -> io::Result<()> {
    on_both(|node| {
        node.create("v", SMALL)?;
        let (image, mut mtimes) = (node.image(), Mtimes::default());
        let is_touched_by = |action: &mut dyn FnMut()| {
            image.set_modified(UNIX_EPOCH).unwrap();
            action();
            image.metadata().unwrap().modified().unwrap() != UNIX_EPOCH
        };
        let mut commit = || drop(node.shell("echo row >>$v/a; sync $v/a"));
        for _ in 0..2 {
            assert!(!is_touched_by(&mut commit));
            assert!(is_touched_by(&mut || mtimes.refresh(&node.images)));
        }
        keelson_wait::blocking("an idle volume is left alone", || {
            !is_touched_by(&mut || mtimes.refresh(&node.images))
        });
        assert!(is_touched_by(&mut || node.images.detach("v").unwrap()));
        Ok(())
    })
}

#[test]
fn an_image_that_does_not_mount_is_neither_formatted_nor_an_empty_directory() -> io::Result<()> {
    let node = Node::new("xfs");
    node.create("v", SMALL)?;
    node.shell("echo kept >$v/a");
    node.images.detach("v")?;
    let overwrite = |magic| {
        node.image()
            .write_all_at(magic, 0)
            .and_then(|()| node.image().sync_all())
    };
    overwrite(b"none")?;
    assert!(node.create("v", SMALL).is_err() && xfs::format(&node.image(), false).is_err());
    node.shell("test ! -e $v");
    overwrite(b"XFSB")?;
    node.create("v", SMALL)?;
    assert_eq!(node.shell("cat $v/a"), "kept");
    Ok(())
}

#[test]
fn what_a_pod_wrote_as_a_block_device_is_never_mounted() -> io::Result<()> {
    let node = Node::new("xfs");
    node.create(
        "v",
        Shape {
            capacity: 320 * MIB,
            ..BLOCK
        },
    )?;
    node.snapshot("mkfs.xfs -q $v")?;
    node.create("w", SMALL)?;
    let Node { images, .. } = &node;
    for outcome in [
        images.attach("v", Mode::Filesystem).map(drop),
        images.create_from("x", SMALL, "s"),
        images.roll_back("w", SMALL, "s", "1"),
    ] {
        assert!(
            outcome
                .unwrap_err()
                .to_string()
                .contains("has the volumeMode Block")
        );
    }
    Ok(())
}

#[test]
fn an_image_has_only_features_of_linux_5_10_and_freezes_before_its_pool() -> io::Result<()> {
    let (node, mut features) = (Node::new("ext4"), [0; 8]);
    node.create("v", SMALL)?;
    // These are `sb_features_ro_compat` and `sb_features_incompat`, of each of which 5.10 knows
    // four bits.
    node.image().read_exact_at(&mut features, 212)?;
    assert_eq!(u64::from_be_bytes(features) & !0xf_0000_000f, 0);
    // The guest agent of a virtual machine freezes the newest mount first.
    let mounts = "$(cut -d' ' -f2 /proc/self/mounts | grep ^$PWD/ | tac)";
    assert_eq!(
        node.shell(&format!("basename -a {mounts}")),
        "v\npool\ndisk"
    );
    Ok(())
}

#[test]
fn a_volume_or_a_pool_that_has_shut_down_is_mounted_anew() -> io::Result<()> {
    let node = Node::new("ext4");
    node.create("v", SMALL)?;
    for failed in ["$v", "disk/volumes/.sized/pool"] {
        node.shell(&format!(
            "echo synced >$v/a; sync $v/a; xfs_io -x -c shutdown {failed}"
        ));
        assert_eq!(node.images.shut_down()?, ["v"]);
        node.images.detach("v")?;
        keelson_wait::blocking("its devices are free", || {
            node.images.attach("v", Mode::Filesystem)
        });
        assert_eq!(node.shell("cat $v/a"), "synced");
    }
    Ok(())
}

#[test]
fn any_changes_of_an_image_arrive_with_and_without_room_for_a_mirror() -> io::Result<()> {
    let (mut source, target, mut random) = (
        Node::new("xfs"),
        Node::new("xfs"),
        StdRng::seed_from_u64(84),
    );
    source.images.create("v", BLOCK)?;
    let (image, transit) = (source.image(), Transit::new(&target.images.pool.create()?));
    let mut change = || -> io::Result<()> {
        for _ in 0..300 {
            let (start, length) = (
                random.random_range(0..BLOCK.capacity - 20_000),
                random.random_range(1..20_000),
            );
            match random.random::<u8>() {
                ..50 => extents::punch(&image, start..start + length)?,
                byte => image.write_all_at(&vec![byte; length as usize], start)?,
            }
        }
        Ok(())
    };
    for reserve in [0, u64::MAX] {
        source.images.pool.reserve.bytes = reserve;
        change()?;
        std::thread::scope(|scope| -> io::Result<()> {
            let (near, far) = UnixStream::pair()?;
            let receive = Role::Receive {
                name: "v".into(),
                workspace: transit.workspace(),
                reserve: 0,
                is_image: true,
            };
            let ends = [
                (
                    &source,
                    near,
                    Role::Send {
                        name: "v".into(),
                        is_image: true,
                    },
                ),
                (&target, far, receive),
            ];
            let [sender, _receiver] = ends.map(|(node, peer, role)| {
                let (control, agent) = UnixStream::pair().unwrap();
                scope.spawn(move || moves::serve(&node.images, peer, &agent));
                frame::write(&control, &role, &[])
                    .map(|()| control)
                    .unwrap()
            });
            for command in [Command::Pass, Command::Pass, Command::Finish(1)] {
                let is_live = matches!(command, Command::Pass);
                frame::write(&sender, &command, &[])?;
                if is_live {
                    change()?;
                }
                while let Notice::Progress { .. } = frame::read(&sender)?.0 {}
                if is_live {
                    change()?;
                }
            }
            Ok(())
        })?;
        transit.activate("v", 1)?;
        let sum = "md5sum disk/volumes/.sized/images/v/block";
        assert_eq!(target.shell(sum), source.shell(sum));
        target.images.erase_now(&Slot::Volume("v".into()))?;
    }
    Ok(())
}

#[test]
fn a_mirror_gets_one_instant_of_a_volume_that_is_never_paused() -> io::Result<()> {
    const PLACES: u64 = 32;
    let (node, is_over) = (Node::new("xfs"), AtomicBool::new(false));
    node.images.create("v", BLOCK)?;
    let (image, mirror) = (node.image(), Mirror::new(&node.images, "v")?.tracking());
    let offset = |place: u64| place * BLOCK.capacity / PLACES;
    let check = || -> io::Result<()> {
        let mut known = [0; PLACES as usize];
        while known[0] < 10 * PLACES {
            mirror.settle_alone(Duration::MAX)?;
            let changes = mirror.take_changes();
            for place in (0..PLACES)
                .filter(|place| changes.iter().any(|range| range.contains(&offset(*place))))
            {
                let mut number = [0; 8];
                mirror.copy.read_exact_at(&mut number, offset(place))?;
                known[place as usize] = u64::from_ne_bytes(number);
            }
            // At any instant, the places have the last numbers that were written.
            let newest = known.into_iter().max().unwrap_or_default();
            if known.iter().any(|number| newest - number >= PLACES) {
                return Err(io::Error::other(format!("{known:?} is of no instant")));
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                image
                    .write_all_at(&number.to_ne_bytes(), offset(number % PLACES))
                    .unwrap();
                image.sync_data().unwrap();
            }
        });
        let outcome = check();
        is_over.store(true, Ordering::Relaxed);
        outcome
    })?;
    assert!(!mirror.settle_alone(Duration::ZERO)?);
    Ok(())
}
