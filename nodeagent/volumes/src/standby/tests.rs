//! Sessions between two real disks, for the group of the block volumes `v` and `w`.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use keelson_volumes::copier::frame;
use keelson_volumes::lineage::Lineage;
use keelson_volumes::moves::Arrival;
use keelson_volumes::outdated::{self, Held, Provenance};
use keelson_volumes::replica::{self, Grant, Offer};
use keelson_volumes::retired::{Fate, Kind};
use keelson_volumes::standby::{DAMAGED, Failover, Freshness, GivenUp, Pair, SetAside};
use keelson_volumes::{Volume, failover};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::journal::{self, Journal};
use super::protocol::{Image, Message, Piece};
use super::versions::Stamp;
use super::{Checked, Command, Copies, Damaged, Notice, Role, pin_version, serve, set_aside};
use crate::moves::protocol::{Checksummer, Reply};
use crate::moves::{Departure, Transit};
use crate::sized::Slot;
use crate::sized::tests::{BLOCK, Node, SMALL};
use crate::{extents, image_files, record};

const NAMES: [&str; 2] = ["v", "w"];
const KEY: [u8; 16] = [0; 16];

fn group() -> [Volume; 2] {
    let pair = Some(Pair {
        id: "p".into(),
        node: "b".into(),
        members: NAMES.map(String::from).into(),
    });
    NAMES.map(|name| Volume {
        name: name.into(),
        node: "a".into(),
        pair: pair.clone(),
        ..Volume::default()
    })
}

fn grants() -> Vec<Grant> {
    replica::authorize(&group(), "a", "b", "p").unwrap()
}

fn write(node: &Node, name: &str, offset: u64, data: &[u8]) {
    node.images
        .find(&Slot::Volume(name.into()))
        .unwrap()
        .unwrap()
        .0
        .write_all_at(data, offset)
        .unwrap();
}

fn read(node: &Node, slot: fn(String) -> Slot) -> [Vec<u8>; 2] {
    NAMES.map(|name| {
        let mut content = vec![0; BLOCK.capacity as usize];
        node.images
            .find(&slot(name.into()))
            .unwrap()
            .unwrap()
            .0
            .read_exact_at(&mut content, 0)
            .unwrap();
        content
    })
}

/// Runs a copier while `work` has its agent's socket.
fn with_copier<T>(
    node: &Node,
    role: &Role,
    peer: UnixStream,
    work: impl FnOnce(UnixStream) -> T,
) -> T {
    let (agent, to_agent) = UnixStream::pair().unwrap();
    frame::write(&agent, role, &[]).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || serve(&node.images, peer, &to_agent));
        work(agent)
    })
}

fn with_receiver<T>(node: &Node, work: impl FnOnce(UnixStream) -> T) -> T {
    let (near, far) = UnixStream::pair().unwrap();
    let role = Role::Receive(grants().into_iter().map(|grant| (grant, BLOCK)).collect());
    with_copier(node, &role, far, |_agent| work(near))
}

const UPDATE: Command = Command::Update {
    generation: 0,
    handover: None,
};

/// `work` gets a function that carries out a command. A request for a pause fails the test.
fn commands<T>(from: &Node, to: &Node, work: impl FnOnce(&dyn Fn(Command) -> Notice) -> T) -> T {
    let run = |agent: &UnixStream, command| {
        let _ = frame::write(agent, &command, &[]);
        let mut notices = std::iter::repeat_with(|| frame::read(agent).unwrap().0);
        notices
            .find(|notice| !matches!(notice, Notice::Accepted | Notice::Progress { .. }))
            .unwrap()
    };
    let role = Role::Send(NAMES.map(String::from).into());
    with_receiver(to, |peer| {
        with_copier(from, &role, peer, |agent| {
            work(&|command| run(&agent, command))
        })
    })
}

/// `work` gets a function that makes an update.
fn session<T>(from: &Node, to: &Node, work: impl FnOnce(&dyn Fn() -> Notice) -> T) -> T {
    commands(from, to, |run| work(&|| run(UPDATE)))
}

fn synced_pair() -> (Node, Node) {
    let (a, b) = (Node::new("xfs"), Node::new("ext4"));
    for name in NAMES {
        a.images.create(name, BLOCK).unwrap();
        write(&a, name, 0, &vec![1; 4 << 20]);
    }
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));
    (a, b)
}

#[test]
fn only_changes_are_sent_and_an_idle_group_is_not_written() {
    let (a, b) = synced_pair();
    write(&a, "v", 5, b"between two sessions");
    session(&a, &b, |update| {
        for round in 0..8 {
            assert!(matches!(update(), Notice::Updated(1..500_000)));
            assert!(read(&a, Slot::Volume) == read(&b, Slot::Standby));
            let before = Copies(&b.images).holding("v").unwrap();
            assert_eq!(update(), Notice::Updated(0));
            assert_eq!(Copies(&b.images).holding("v").unwrap(), before);
            NAMES
                .iter()
                .for_each(|name| write(&a, name, round * 999_999, &[2; 9000]));
        }
    });
}

#[test]
fn a_new_session_reads_only_what_has_changed() {
    let read_bytes = || {
        let counts = std::fs::read_to_string("/proc/self/io").unwrap();
        counts
            .split_whitespace()
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    let (a, b) = synced_pair();
    write(&a, "v", 5, b"between two sessions");
    let before = read_bytes();
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(1..500_000)
    ));
    // Each node has 8 MiB of data.
    assert!(
        read_bytes() - before < 2 << 20,
        "{} bytes were read",
        read_bytes() - before
    );
    assert!(read(&a, Slot::Volume) == read(&b, Slot::Standby));
}

#[test]
fn no_history_of_either_disk_makes_a_session_leave_a_difference() -> io::Result<()> {
    let ((a, b), mut random) = (synced_pair(), StdRng::seed_from_u64(112));
    let change = |random: &mut StdRng| {
        let (start, length) = (
            random.random_range(0..6 << 20),
            random.random_range(1..300_000),
        );
        match random.random::<u8>() {
            ..80 => extents::punch(
                &a.images.find(&Slot::Volume("v".into()))?.unwrap().0,
                start..start + length,
            ),
            byte => a
                .images
                .find(&Slot::Volume("v".into()))?
                .unwrap()
                .0
                .write_all_at(&vec![byte; length as usize], start),
        }
    };
    let on_standby =
        |line: &str| drop(b.shell(&format!("cd disk/volumes/.sized/pool/.standby && {line}")));
    for step in 0..24 {
        let (image, snapshot) = (
            a.images.find(&Slot::Volume("v".into()))?.unwrap().0,
            image_files::draft(&a.images.pool.create()?)?,
        );
        session(&a, &b, |update| {
            assert!(matches!(update(), Notice::Updated(_)));
            assert!(
                read(&a, Slot::Volume) == read(&b, Slot::Standby),
                "step {step}"
            );
            // The snapshot equals the baseline, which then falls behind.
            extents::share(&image, &snapshot, 0..BLOCK.capacity)?;
            (0..20).try_for_each(|_| change(&mut random))?;
            assert!(matches!(update(), Notice::Updated(_)));
            (0..20).try_for_each(|_| change(&mut random))
        })?;
        match step % 6 {
            0 => on_standby("rm -rf .earlier; cp -a v .earlier"),
            1 => {
                a.images
                    .publish(&snapshot, &Slot::Snapshot(step.to_string()), BLOCK.mode)?;
                a.images
                    .roll_back("v", BLOCK, &step.to_string(), &step.to_string())?;
            }
            2 => on_standby("rm -r v; mv .earlier v"),
            3 => Copies(&b.images).retire("v", None)?,
            4 => extents::punch(&image, 0..BLOCK.capacity)?,
            _ => {}
        }
    }
    Ok(())
}

#[test]
fn a_crash_at_any_step_of_an_update_leaves_one_instant() -> io::Result<()> {
    let (_a, b) = synced_pair();
    for steps in 1..=5 {
        let (before, data) = (read(&b, Slot::Standby)[0][0], [10 + steps as u8]);
        let directories = NAMES.map(|name| Copies(&b.images).lock(name).unwrap().directory);
        for (directory, grant) in directories.iter().zip(grants()).take(steps) {
            let mut journal = Journal::new(
                &b.images.pool,
                &(grant.record(Offer::default(), steps as u64, 0, None), KEY),
                999,
            )?;
            journal.append(
                &Piece {
                    offset: 0,
                    checksum: Checksummer::new(&KEY).sum(&data),
                },
                &data,
            )?;
            journal.prepare(directory)?;
        }
        if steps >= 3 {
            journal::commit(&directories[0], steps as u64)?;
            directories
                .iter()
                .take(steps - 3)
                .try_for_each(|directory| journal::recover(directory))?;
        }
        // The pool loses what is not synced, and is mounted again at its next use.
        b.shell("xfs_io -x -c shutdown disk/volumes/.sized/pool");
        let failover = failover::mark(&group(), None, 1);
        assert!(
            Copies(&b.images)
                .decide(&failover, &group(), &[None; 2], Duration::ZERO)?
                .outcome
                .is_ok()
        );
        assert_eq!(
            read(&b, Slot::Standby).map(|content| content[0]),
            [if steps < 3 { before } else { data[0] }; 2]
        );
    }
    Ok(())
}

#[test]
fn an_update_that_leaves_its_copies_changes_nothing() {
    let (a, b) = synced_pair();
    for (member, offset) in [(2, 0), (0, BLOCK.capacity), (0, u64::MAX), (1, 0)] {
        with_receiver(&b, |peer| {
            let images = NAMES
                .map(|name| Image {
                    length: BLOCK.capacity,
                    generation: 0,
                    version: Stamp::open(&a.images, name, 0).unwrap().version,
                    lineage: None,
                })
                .into();
            let checksum = Checksummer::new(&KEY).sum(b"x");
            let data = |member, offset| Message::Data {
                member,
                piece: Piece { offset, checksum },
            };
            let (begin, update) = (
                Message::Begin {
                    key: KEY,
                    images,
                    makes_checks: false,
                },
                Message::Update {
                    bytes: vec![999, 0],
                    versions: Vec::new(),
                    lineages: Vec::new(),
                    handover: None,
                },
            );
            for message in [
                begin,
                Message::Open,
                update,
                data(0, 0),
                data(member, offset),
                Message::Commit,
            ] {
                frame::write(&peer, &message, &[b"x"]).unwrap();
            }
            assert_eq!(
                [(); 4].map(|()| frame::read::<Reply>(&peer).unwrap().0.is_ok()),
                [true, true, true, false]
            );
        });
    }
    assert!(read(&a, Slot::Volume) == read(&b, Slot::Standby));
}

#[test]
fn after_a_failover_the_old_primary_is_refused_and_its_data_is_set_aside() -> io::Result<()> {
    let (a, b) = synced_pair();
    let is_refused = |from, to, text| matches!(session(from, to, |it| it()), Notice::Failed(why) if why.contains(text));
    let copied = read(&a, Slot::Volume);
    write(&a, "w", 0, b"newer");
    let newer = read(&a, Slot::Volume);
    Copies(&b.images).decide(
        &failover::mark(&group(), None, 7),
        &group(),
        &[None; 2],
        Duration::ZERO,
    )?;
    assert!(is_refused(&a, &b, "sealed"));
    for volume in group() {
        Copies(&b.images).retire(&volume.name, None)?;
        Copies(&b.images).activate(
            &volume.switched(
                "b",
                Arrival {
                    generation: 7,
                    at: 0,
                },
            ),
            "b",
            0,
        )?;
    }
    assert!(is_refused(&a, &b, "not set aside") && is_refused(&b, &a, "not set aside"));
    for name in NAMES {
        let order = SetAside {
            volume: name.into(),
            uid: String::new(),
            capacity: 0,
            to: "b".into(),
            generation: 7,
        };
        [&a, &b]
            .iter()
            .try_for_each(|node| set_aside(&node.images, &order, name))?;
        assert!(!a.images.attach(name, BLOCK.mode)?);
    }
    assert!(matches!(
        session(&b, &a, |update| update()),
        Notice::Updated(1..100_000)
    ));
    assert!(read(&a, Slot::Standby) == copied && read(&a, Slot::Snapshot) == newer);
    Ok(())
}

#[test]
fn a_disk_that_has_gone_back_in_time_does_not_replace_the_copies() -> io::Result<()> {
    let (a, b) = synced_pair();
    let in_pool = |line: &str| a.shell(&format!("cd disk/volumes/.sized/images && {line}"));
    let freshness = || {
        io::Result::Ok(
            replica::report(
                &group()[1],
                &Copies(&b.images).holding("w")?,
                Duration::ZERO,
            )
            .freshness,
        )
    };
    in_pool("cp -a w .earlier");
    write(&a, "w", 0, b"later");
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));
    let later = read(&a, Slot::Volume);

    in_pool("mv w .later && mv .earlier w");
    assert_eq!(session(&a, &b, |update| update()), Notice::Behind);
    assert_eq!(freshness()?, Freshness::Ahead);
    in_pool("rm -r w");
    a.images.create("w", BLOCK)?;
    assert_eq!(session(&a, &b, |update| update()), Notice::Behind);
    assert!(read(&b, Slot::Standby) == later);

    in_pool("rm -r w && mv .later w");
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));
    assert_ne!(freshness()?, Freshness::Ahead);
    Ok(())
}

#[test]
fn no_update_follows_the_version_that_a_move_takes_along() -> io::Result<()> {
    let (a, b) = synced_pair();
    session(&a, &b, |update| {
        assert!(matches!(update(), Notice::Updated(_)));
        let before = Copies(&b.images).holding("w")?;
        write(&a, "w", 0, b"the last write of its pod");
        let pin = pin_version(&a.images, "w")?;
        Transit::new(&a.images.pool.create()?).leave(
            "w",
            "",
            &Departure {
                generation: 1,
                to: "c".into(),
            },
        )?;
        drop(pin);
        assert!(matches!(update(), Notice::Failed(why) if why.contains("no image")));
        assert_eq!(Copies(&b.images).holding("w")?, before);
        Ok(())
    })
}

#[test]
fn an_image_with_the_slack_of_a_restore_is_accepted() -> io::Result<()> {
    let (a, b) = (Node::new("xfs"), Node::new("xfs"));
    NAMES.iter().try_for_each(|name| {
        a.images
            .create(name, keelson_volumes::image::with_slack(BLOCK))
    })?;
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));
    Ok(())
}

fn retired(node: &Node, kind: Kind) -> Vec<(String, Fate)> {
    let copies = node
        .images
        .pool
        .retirement()
        .list()
        .unwrap()
        .into_iter()
        .filter(|copy| copy.kind == kind);
    let mut found = Vec::from_iter(copies.map(|copy| (copy.volume, copy.fate)));
    found.sort_by_key(|(volume, fate)| (volume.clone(), *fate == Fate::Released));
    found
}

/// Runs a whole check, with an update after each step. Returns the damage that it has found.
fn check(run: &dyn Fn(Command) -> Notice) -> Vec<(usize, Damaged)> {
    let mut found = Vec::new();
    for command in [Command::CheckAnew]
        .into_iter()
        .chain(std::iter::repeat_with(|| Command::Check))
        .take(9)
    {
        assert!(matches!(run(UPDATE), Notice::Updated(_)));
        let Notice::Checked(Some(Checked { left, damage, .. })) = run(command) else {
            panic!("no check")
        };
        found.extend(damage);
        if left == 0 {
            return found;
        }
    }
    panic!("the check does not end: {found:?}");
}

/// Changes the block of an XFS disk that has the start of the image `w`, as a failing disk would.
fn damage_primary(node: &Node) {
    node.shell(
        "image=disk/volumes/.sized/images/w/block; sync -f disk
        sector=$(xfs_bmap $image | sed -n '2s/.*: \\([0-9]*\\)\\.\\..*/\\1/p')
        printf damage | dd of=file bs=512 seek=$sector conv=notrunc,fsync status=none
        dd if=$image iflag=nocache count=0 status=none",
    );
}

#[test]
fn a_damaged_standby_is_repaired_and_its_checked_state_is_kept() -> io::Result<()> {
    let (a, b) = synced_pair();
    let good = read(&a, Slot::Volume);
    b.images
        .find(&Slot::Standby("w".into()))?
        .unwrap()
        .0
        .write_all_at(b"damage", 70_000)?;
    commands(&a, &b, |run| {
        assert_eq!(check(run), [(1, Damaged::Standby)]);
        assert_eq!(check(run), []);
    });
    assert!(read(&a, Slot::Volume) == good && read(&b, Slot::Standby) == good);
    let [v, w] = NAMES.map(|name| Copies(&b.images).checks(name).unwrap());
    assert!(
        v.checked_at.is_some()
            && v.damaged_at.is_none()
            && w.checked_at.is_some()
            && w.damaged_at.is_some()
    );
    let fates = NAMES
        .map(|name| {
            [
                (name.to_owned(), Fate::Kept),
                (name.to_owned(), Fate::Released),
            ]
        })
        .concat();
    assert_eq!(retired(&b, Kind::CheckedStandby), fates);
    // The next session knows that no check is due.
    commands(&a, &b, |run| {
        run(UPDATE);
        assert_eq!(
            run(Command::Check),
            Notice::Checked(Some(Checked {
                total: 16 << 20,
                ..Checked::default()
            }))
        );
    });
    assert_eq!(retired(&b, Kind::CheckedStandby), fates);
    Ok(())
}

fn fail_over(standby: &Node, accepts_damage: bool) -> Result<(), String> {
    let failover = Failover {
        accepts_damage,
        ..failover::mark(&group(), None, 7)
    };
    Copies(&standby.images)
        .decide(&failover, &group(), &[None; 2], Duration::ZERO)
        .unwrap()
        .outcome
        .map(drop)
}

#[test]
fn a_damaged_standby_takes_over_only_if_a_person_accepts_that() {
    let (a, b) = synced_pair();
    let damage = || {
        b.images
            .find(&Slot::Standby("w".into()))
            .unwrap()
            .unwrap()
            .0
            .write_all_at(b"damage", 70_000)
            .unwrap()
    };
    assert_eq!(commands(&a, &b, check), []);
    damage();
    assert_eq!(
        [fail_over(&b, false), fail_over(&b, false)],
        [Err(DAMAGED.to_owned()), Err(DAMAGED.to_owned())]
    );
    // The copies are not sealed, and the next session repairs them without waiting for the daily
    // check.
    commands(&a, &b, |run| {
        run(UPDATE);
        assert!(
            matches!(run(Command::Check), Notice::Checked(Some(it)) if it.damage == [(1, Damaged::Standby)])
        );
        run(UPDATE);
    });
    assert_eq!(fail_over(&b, false), Ok(()));
    damage();
    assert_eq!(fail_over(&b, true), Ok(()));
}

#[test]
fn a_standby_that_is_cut_short_is_damaged() -> io::Result<()> {
    let (_a, b) = synced_pair();
    for length in [(3 << 20) + 5, 1 << 20] {
        b.images
            .find(&Slot::Standby("w".into()))?
            .unwrap()
            .0
            .set_len(length)?;
        assert_eq!(fail_over(&b, false), Err(DAMAGED.to_owned()), "{length}");
    }
    Ok(())
}

#[test]
fn checksums_that_a_crash_has_lost_do_not_pass_for_damage() -> io::Result<()> {
    let (a, b) = synced_pair();
    // The first copy was interrupted after its data had reached the disk, and before the checksums
    // did.
    journal::write_record(&b.images.find(&Slot::Standby("w".into()))?.unwrap().0, None)?;
    b.shell("dd if=/dev/zero of=disk/volumes/.sized/pool/.sums/w bs=4096 count=1 conv=notrunc status=none");
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(..500_000)
    ));
    assert_eq!(fail_over(&b, false), Ok(()));
    Ok(())
}

#[test]
fn a_damaged_primary_does_not_pass_its_damage_on_and_is_repaired() {
    let (a, b) = synced_pair();
    let good = read(&a, Slot::Volume);
    damage_primary(&a);
    assert!(read(&a, Slot::Volume) != good);
    commands(&a, &b, |run| {
        assert_eq!(check(run), [(1, Damaged::Primary)]);
        assert!(read(&b, Slot::Standby) == good);
        assert_eq!(
            run(Command::Repair(vec!["w".into()])),
            Notice::Repaired(64 << 10)
        );
        assert_eq!(check(run), []);
    });
    assert!(read(&a, Slot::Volume) == good && read(&b, Slot::Standby) == good);
    assert_eq!(
        retired(&a, Kind::BeforeRepair),
        [("w".to_owned(), Fate::Released)]
    );
}

#[test]
fn a_new_session_does_not_pass_on_damage_in_the_last_writes_of_an_idle_volume() {
    let (a, b) = synced_pair();
    session(&a, &b, |update| {
        update();
        write(&a, "w", 0, b"later");
        let deadline = std::time::Instant::now() + Duration::from_secs(50);
        while !(update() == Notice::Updated(0)
            && read(&a, Slot::Baseline) == read(&a, Slot::Volume))
        {
            assert!(
                std::time::Instant::now() < deadline,
                "the baseline stays behind"
            );
        }
    });
    let good = read(&a, Slot::Volume);
    damage_primary(&a);
    session(&a, &b, |update| update());
    assert!(read(&a, Slot::Volume) != good && read(&b, Slot::Standby) == good);
}

#[test]
fn a_difference_that_no_checksum_explains_keeps_both_copies() {
    let (a, b) = synced_pair();
    b.shell("rm -r disk/volumes/.sized/pool/.sums");
    damage_primary(&a);
    assert_eq!(commands(&a, &b, check), [(1, Damaged::Either)]);
    assert_eq!(retired(&b, Kind::Standby), [("w".to_owned(), Fate::Kept)]);
    b.shell("! grep -q damage disk/volumes/.sized/pool/.retired/*@standby@*/block");
}

#[test]
fn a_primary_that_does_not_mount_sends_nothing() -> io::Result<()> {
    let (a, b) = (Node::new("xfs"), Node::new("xfs"));
    a.images.create("v", BLOCK)?;
    a.images.create("w", SMALL)?;
    write(&a, "w", 0, &[0; 4096]);
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Unusable {
            member: 1,
            is_damaged: true,
            ..
        }
    ));
    assert_eq!(Copies(&b.images).names()?, None);
    Ok(())
}

#[test]
fn a_copy_is_released_only_by_an_order_for_its_own_pair() -> io::Result<()> {
    let (_a, b) = synced_pair();
    for (name, pair) in [("v", "p"), ("w", "earlier")] {
        Copies(&b.images).retire(
            name,
            Some(&GivenUp {
                pair: pair.into(),
                node: "b".into(),
                claim: None,
            }),
        )?;
    }
    assert_eq!(
        retired(&b, Kind::Standby),
        [
            ("v".to_owned(), Fate::Released),
            ("w".to_owned(), Fate::Kept)
        ]
    );
    Ok(())
}

#[test]
fn a_copy_of_another_history_is_retired_before_it_is_overwritten() -> io::Result<()> {
    let (a, b) = synced_pair();
    // Another node has become the primary of `w`, with a later generation and with less data.
    a.shell("rm -r disk/volumes/.sized/images/w");
    a.images.create("w", BLOCK)?;
    xattr::FileExt::set_xattr(
        &a.images.find(&Slot::Volume("w".into()))?.unwrap().0,
        crate::sized::GENERATION,
        b"7",
    )?;
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));
    assert!(read(&a, Slot::Volume) == read(&b, Slot::Standby));
    assert_eq!(retired(&b, Kind::Standby), [("w".to_owned(), Fate::Kept)]);
    assert_eq!(
        b.shell("od -An -N1 -tu1 disk/volumes/.sized/pool/.retired/*/block"),
        "1"
    );
    Ok(())
}

#[test]
fn a_standby_does_not_pass_for_a_backup_that_was_taken_after_its_last_update() -> io::Result<()> {
    let (a, b) = synced_pair();
    let primary = std::fs::File::open(a.images.pool.create()?.join("v"))?;
    let copied = || {
        Copies(&b.images)
            .holding("v")
            .unwrap()
            .record
            .unwrap()
            .lineage
            .unwrap()
    };
    session(&a, &b, |update| {
        update();
        let backup = a
            .images
            .change_record(&primary, |found| found.map(Lineage::next_step))?
            .unwrap();
        assert!(copied().is_behind(&backup));
        assert_eq!(update(), Notice::Updated(0));
        assert!(copied().continues(&backup));
        io::Result::Ok(())
    })?;
    let last = copied();
    Copies(&b.images).decide(
        &failover::mark(&group(), None, 7),
        &group(),
        &[None; 2],
        Duration::ZERO,
    )?;
    Copies(&b.images).activate(
        &group()[0].switched(
            "b",
            Arrival {
                generation: 7,
                at: 0,
            },
        ),
        "b",
        0,
    )?;
    assert_eq!(
        b.images.provenance("v")?,
        Some(Provenance {
            generation: 7,
            lineage: Some(last)
        })
    );
    Ok(())
}

#[test]
fn an_older_disk_does_not_replace_the_copies_by_a_later_generation() -> io::Result<()> {
    let (a, b) = synced_pair();
    let in_pool = |line: &str| a.shell(&format!("cd disk/volumes/.sized/images && {line}"));
    assert_eq!(
        [
            a.images.open_for_writing("w", 0)?,
            a.images.open_for_writing("w", 0)?
        ],
        [true, false]
    );
    in_pool("cp -a w .earlier");
    write(&a, "w", 0, b"later");
    assert!(matches!(
        session(&a, &b, |update| update()),
        Notice::Updated(_)
    ));

    // While the standby is away, the older disk is used, is backed up often, and fails over to this
    // node.
    in_pool("mv w .later && mv .earlier w");
    assert!(a.images.open_for_writing("w", 0)?);
    let (directory, image) = (
        a.images.pool.create()?.join("w"),
        a.images.find(&Slot::Volume("w".into()))?.unwrap().0,
    );
    record::write(
        &directory,
        &(0..9).fold(record::read(&directory).unwrap(), |lineage, _| {
            lineage.next_step()
        }),
    )?;
    xattr::FileExt::set_xattr(&image, crate::sized::GENERATION, b"7")?;
    assert_eq!(session(&a, &b, |update| update()), Notice::Behind);
    Ok(())
}

#[test]
fn a_node_names_its_copies_and_retires_a_leftover_only_by_its_id() -> io::Result<()> {
    let (a, b) = synced_pair();
    let of_v = |node: &Node| {
        node.images
            .held()
            .unwrap()
            .into_iter()
            .find(|held| held.volume == "v")
            .unwrap()
    };
    let (primary, standby) = (of_v(&a), of_v(&b));
    assert_eq!(
        [&primary.role, &standby.role],
        [&outdated::Role::Primary, &outdated::Role::Standby]
    );
    assert_eq!(primary.provenance, standby.provenance);
    Copies(&b.images).retire("v", None)?;
    assert_eq!(
        Held {
            id: None,
            shape: None,
            ..of_v(&b)
        },
        Held {
            role: outdated::Role::Retired,
            ..standby
        }
    );

    let [leftover] = &a.images.leftovers(|name| name == "w")?[..] else {
        panic!("there is one leftover")
    };
    a.images.retire_leftover("0000000000")?;
    assert_eq!(a.images.pool.retirement().list()?, []);
    a.images.retire_leftover(&leftover.id)?;
    assert_eq!(
        of_v(&a),
        Held {
            role: outdated::Role::Retired,
            ..primary
        }
    );
    a.images.pool.retirement().recover(&leftover.id, "x")?;
    assert!(a.images.has_volume("x")? && a.images.has_volume("w")?);
    Ok(())
}
