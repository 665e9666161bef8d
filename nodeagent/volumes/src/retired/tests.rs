//! Retires, frees and recovers real directories and images.

use std::io;

use keelson_volumes::retired::{Fate, KEPT_FOR, Kind, Owner};
use keelson_volumes::storage::sized::{Mode, Shape};

use crate::sized::tests::{BLOCK, Node, SMALL};
use crate::sized::{Deletion, Slot};

const MIB: u64 = 1 << 20;

fn owner(uid: &str) -> Owner {
    Owner {
        namespace: "shop".into(),
        name: "data".into(),
        uid: uid.into(),
        ..Owner::default()
    }
}

fn kinds(node: &Node) -> Vec<(Kind, Fate)> {
    node.images
        .pool
        .retirement()
        .list()
        .unwrap()
        .iter()
        .map(|copy| (copy.kind, copy.fate))
        .collect()
}

#[test]
fn only_a_released_copy_is_freed_and_only_after_its_day() -> io::Result<()> {
    let node = Node::new("ext4");
    let retirement = node.images.pool.retirement();
    node.shell("cd disk; mkdir -p volumes/{v,w,.retired/unknown,.retired/freeing@1}; echo rows | tee volumes/{v,w}/f");
    node.images
        .retire_volume("v", Kind::Displaced, Fate::Kept)?;
    node.images
        .retire_volume("w", Kind::Moved, Fate::Released)?;
    let released = retirement
        .list()?
        .into_iter()
        .find(|copy| copy.volume == "w")
        .unwrap();
    let due = released.since + KEPT_FOR.as_secs().cast_signed();
    for (now, is_new, freed) in [
        (due - 1, false, 0),
        (due, true, 0),
        (due, false, 1),
        (i64::MAX, false, 0),
    ] {
        assert_eq!(
            retirement.tend(now, |_| is_new)?.len(),
            freed,
            "{now} {is_new}"
        );
    }
    assert_eq!(retirement.give_way()?, None);
    assert_eq!(
        node.shell("cd disk/volumes/.retired; ls | wc -l; cat */f; ls -d unknown"),
        "2\nrows\nunknown"
    );

    let kept = retirement.list()?.remove(0);
    assert!(kept.bytes >= Some(4096));
    retirement.erase(&kept.id)?;
    assert_eq!(kinds(&node), []);
    Ok(())
}

#[test]
fn the_writes_that_a_rollback_discards_and_a_deleted_snapshot_can_be_recovered() -> io::Result<()> {
    let node = Node::new("ext4");
    node.create("v", SMALL)?;
    let retirement = node.images.pool.retirement();
    node.images.note_owner("v", &owner("1"))?;
    node.snapshot("echo early >$v/a")?;
    node.shell("echo late >$v/a; sync $v/a");
    node.images.roll_back("v", SMALL, "s", "1")?;
    node.images.retire_snapshot("s", None)?;
    for (kind, name, content) in [
        (Kind::BeforeRollback, "w", "late"),
        (Kind::Snapshot, "x", "early"),
    ] {
        let copy = retirement
            .list()?
            .into_iter()
            .find(|copy| copy.kind == kind)
            .unwrap();
        assert_eq!(
            (copy.shape, copy.owner),
            (Some(SMALL), (name == "w").then(|| owner("1")))
        );
        assert!(retirement.recover(&copy.id, "v").is_err());
        retirement.recover(&copy.id, name)?;
        node.images.attach(name, Mode::Filesystem)?;
        assert_eq!(node.shell(&format!("cat $all/{name}/volume/a")), content);
    }
    assert_eq!(kinds(&node), []);
    Ok(())
}

#[test]
fn on_a_full_disk_only_released_copies_give_way_and_only_if_that_can_help() -> io::Result<()> {
    for file_system in ["ext4", "xfs"] {
        let node = Node::new(file_system);
        let block = |mebibytes| Shape {
            mode: Mode::Block,
            capacity: mebibytes * MIB,
        };
        node.images.pool.create()?;
        let room = node.images.pool.trim()?.room / MIB;
        for (name, fate) in [("v", Fate::Kept), ("w", Fate::Released)] {
            node.images.create(name, block(300))?;
            node.shell(&format!(
                "dd if=/dev/zero of=$(ls disk/volumes/.sized/*/{name}/block) bs=1M count=300 conv=notrunc,fsync"
            ));
            node.images.retire_volume(name, Kind::Deleted, fate)?;
        }
        assert!(
            (room - 340..room - 260).contains(&(node.images.pool.trim()?.room / MIB)),
            "{file_system}"
        );
        let error = node.images.create("x", block(room + 500)).unwrap_err();
        assert!(
            error.to_string().contains("keelson volume erase"),
            "{error}"
        );
        assert_eq!(kinds(&node).len(), 2);
        node.images.create("x", block(room - 400))?;
        assert_eq!(kinds(&node), [(Kind::Deleted, Fate::Kept)]);
    }
    Ok(())
}

#[test]
fn a_deleted_volume_is_erased_only_after_its_period_and_for_its_last_claim() -> io::Result<()> {
    for (has_period, claim, fate) in [
        (true, "2", None),
        (false, "2", Some(Fate::Released)),
        (true, "1", Some(Fate::Kept)),
    ] {
        let node = Node::new("xfs");
        node.create("v", SMALL)?;
        node.shell("mkdir disk/volumes/w");
        for name in ["v", "w"] {
            node.images.note_owner(name, &owner("2"))?;
            node.images.delete_volume(Deletion {
                name,
                has_period,
                claim: Some(claim),
                has_rival: false,
            })?;
        }
        assert!(node.images.find(&Slot::Volume("v".into()))?.is_none());
        node.shell("test ! -e $v; test ! -e disk/volumes/w");
        assert_eq!(
            kinds(&node),
            Vec::from_iter(fate.into_iter().flat_map(|fate| [(Kind::Deleted, fate); 2]))
        );
    }
    Ok(())
}

#[test]
fn what_release_0_7_has_set_aside_is_adopted() -> io::Result<()> {
    let node = Node::new("xfs");
    node.images.pool.create()?;
    node.shell(
        "cd disk/volumes; old=.set-aside/a.b.20260102T030405.678Z; mkdir -p $old .sized/images/$old .sized/trash/c
        echo rows | tee $old/f .sized/images/$old/block .sized/trash/c/f",
    );
    let retirement = node.images.pool.retirement();
    retirement.adopt_leftovers()?;
    let mut found = Vec::from_iter(
        retirement
            .list()?
            .into_iter()
            .map(|it| (it.volume, it.shape.is_some(), it.fate)),
    );
    found.sort_by_key(|(volume, is_image, _)| (volume.clone(), *is_image));
    let expected = [
        ("a.b", false, Fate::Kept),
        ("a.b", true, Fate::Kept),
        ("c", false, Fate::Released),
    ];
    assert_eq!(
        found,
        expected.map(|(volume, is_image, fate)| (volume.to_owned(), is_image, fate))
    );
    assert_eq!(
        node.shell("cd disk/volumes; cat .retired/*/f .sized/images/.retired/*/block"),
        "rows\nrows\nrows"
    );
    Ok(())
}

#[test]
fn what_was_written_to_a_replaced_image_is_retired() -> io::Result<()> {
    let node = Node::new("xfs");
    node.create("v", SMALL)?;
    node.shell("echo early >$v/a; sync -f $v; (cd disk/volumes/.sized/images/v; cp -a filesystem new; mv new filesystem); echo late >$v/a");
    assert_eq!(node.images.shut_down()?, ["v"]);
    node.images.attach("v", Mode::Filesystem)?;
    assert_eq!(kinds(&node), [(Kind::Displaced, Fate::Kept)]);
    let retirement = node.images.pool.retirement();
    retirement.recover(&retirement.list()?[0].id, "w")?;
    node.images.attach("w", Mode::Filesystem)?;
    assert_eq!(node.shell("cat $v/a $w/a"), "early\nlate");
    Ok(())
}

#[test]
fn a_damaged_snapshot_replaces_no_volume_and_is_a_leftover_once_it_is_unknown() -> io::Result<()> {
    let node = Node::new("xfs");
    node.create("v", SMALL)?;
    node.snapshot("")?;
    node.shell(
        "echo late >$v/a; truncate -s 1M disk/volumes/.sized/images/.snapshots/s/filesystem",
    );
    assert!(
        node.images
            .roll_back("v", SMALL, "s", "1")
            .unwrap_err()
            .to_string()
            .contains("is damaged")
    );
    assert_eq!(
        (node.shell("cat $v/a"), kinds(&node)),
        ("late".to_owned(), Vec::new())
    );

    let [leftover] = &node.images.leftovers(|name| name == "v")?[..] else {
        panic!("there is one leftover")
    };
    node.images.retire_leftover(&leftover.id)?;
    assert_eq!(
        (node.images.snapshots()?, kinds(&node)),
        (Vec::new(), vec![(Kind::LeftoverSnapshot, Fate::Kept)])
    );
    Ok(())
}

#[test]
fn what_was_written_to_a_removed_image_is_retired() -> io::Result<()> {
    let node = Node::new("ext4");
    node.create("v", BLOCK)?;
    node.shell("rm -r disk/volumes/.sized/pool/v; echo late >$v");
    assert_eq!(node.images.shut_down()?, ["v"]);
    node.images.detach("v")?;
    assert_eq!(
        (kinds(&node), node.images.shut_down()?),
        (vec![(Kind::Displaced, Fate::Kept)], Vec::new())
    );
    assert_eq!(
        node.shell("head -c 4 disk/volumes/.sized/pool/.retired/*/block"),
        "late"
    );
    Ok(())
}
