//! No restore, rollback or bad block costs data: a copy is retired before it is replaced, and a
//! damaged one is repaired from the other.

use keelson_harness::{FileSystem, Machine, Result, eventually};
use keelson_volumes::retired::{Fate, Kind, Retired};
use keelson_volumes::standby::REQUEST;
use serde_json::json;

use super::backups::{assert_fails, assert_says, keelson};
use super::standbys::{Cluster, LEFT, RIGHT};
use super::volume_moves::create_stateful_set;
use super::{
    Site, claim, create, images_of, in_pod, new_disk, pod, prepare, retired_copies, start,
};

const OVERWRITE: &str = "printf DAMAGE | dd bs=1 conv=notrunc,fsync status=none";

/// Waits for the retired copy of this kind that belonged to the claim `db`.
fn wait_for(server: &Machine, kind: Kind) -> Result<Retired> {
    eventually(&format!("a {kind} is listed"), || {
        let all = retired_copies(server)?;
        let found = all
            .iter()
            .find(|copy| copy.kind == kind && copy.title() == "default/db");
        found.cloned().ok_or_else(|| format!("{all:?}").into())
    })
}

/// Makes a claim of a retired copy, and returns its file `mark`.
fn recover(
    server: &Machine,
    copy: &Retired,
    name: &str,
    image: &str,
    node: &str,
) -> Result<String> {
    // The second time, nothing is left to do.
    for _ in 0..2 {
        assert_says(
            &server.keelson("volume", &["recover", &copy.id, "--as", name])?,
            &format!("default/{name}"),
        );
    }
    create(server, "pods", &pod(name, image, node))?;
    eventually("the recovered claim is read", || {
        in_pod(server, name, "cat /data/mark")
    })
}

pub fn come_back_as_claims() -> Result<()> {
    let site = Site::new()?;
    let (server, image) = (site.fleet.machine("server")?, site.push("1")?);
    let _disk = new_disk(&server, FileSystem::Ext4, true)?;
    let (keelson, run) = (
        |words: &str| keelson(&site, &server, words),
        |line: &str| {
            eventually(&format!("the pod runs `{line}`"), || {
                in_pod(&server, "db-0", line)
            })
        },
    );
    start(&server, "up")?;
    prepare(&server)?;
    let mut small = claim("db");
    small["spec"]["resources"]["requests"]["storage"] = "2M".into();
    create(&server, "persistentvolumeclaims", &small)?;
    create_stateful_set(&server, &pod("db", &image, "node-1"))?;
    run("echo directory >/data/mark")?;
    keelson("backup $SAFE/plain --no-volumes --unencrypted")?;
    keelson("volume convert db")?;
    run("df -Pm /data | grep -q ' 2[0-9][0-9] ' && echo snapshot >/data/mark")?;
    // Objects from before the conversion follow the disk.
    keelson("down")?;
    keelson("restore $SAFE/plain --replace")?;
    assert_eq!(run("cat /data/mark")?, "snapshot");
    keelson("volume snapshot db --name=s")?;

    // The backup has a rollback that is cancelled afterwards.
    server.kubectl("create poddisruptionbudget db --selector=app=db --min-available=1")?;
    server.kubectl("annotate pvc db keelson.dev/roll-back-to=s")?;
    server.kubectl(r"wait pv --all --for=jsonpath={.metadata.annotations.keelson\.dev/operation} --timeout=120s")?;
    keelson("backup $SAFE/pending --no-volumes --unencrypted")?;
    server.kubectl("annotate pvc db keelson.dev/roll-back-to-")?;
    run("echo latest >/data/mark; sync /data/mark")?;
    keelson("down")?;
    keelson("restore $SAFE/pending --replace")?;
    assert!(!keelson("volumes")?.contains("RollingBack"));
    server.kubectl("delete poddisruptionbudget db")?;
    assert_eq!(run("cat /data/mark")?, "latest");

    let said = keelson("volume rollback db --to=s --yes")?;
    assert_eq!(run("cat /data/mark")?, "snapshot");
    let discarded = wait_for(&server, Kind::BeforeRollback)?;
    assert_says(&said, &discarded.id);
    assert_says(&keelson("volumes")?, &discarded.id);
    assert_fails(
        keelson(&format!("volume recover {}", discarded.id)),
        "the claim default/db exists",
    );
    assert_eq!(
        recover(&server, &discarded, "discarded", &image, "node-1")?,
        "latest"
    );
    assert_eq!(
        recover(
            &server,
            &wait_for(&server, Kind::Converted)?,
            "plain",
            &image,
            "node-1"
        )?,
        "directory"
    );
    assert_eq!(
        server.kubectl("get pvc plain --output=jsonpath={.spec.resources.requests.storage}")?,
        "2M"
    );

    server.kubectl("delete volumesnapshot s")?;
    let [snapshot] = eventually("the snapshot is retired", || {
        <[Retired; 1]>::try_from(retired_copies(&server)?).map_err(|all| format!("{all:?}").into())
    })?;
    assert_eq!(
        (snapshot.kind, snapshot.fate),
        (Kind::Snapshot, Fate::Released)
    );
    keelson(&format!("volume erase {} --yes", snapshot.id))?;
    assert_eq!(retired_copies(&server)?, []);
    assert_fails(
        keelson(&format!("volume recover {}", snapshot.id)),
        "no node that responds has",
    );

    // The restored cluster knows nothing of a later growth and a later snapshot.
    let wait_until_grown = || {
        server.kubectl("wait pvc/db --for=jsonpath={.status.capacity.storage}=230Mi --timeout=120s")
    };
    keelson("backup $SAFE/last --no-volumes --unencrypted")?;
    server.kubectl(
        r#"patch pvc db --patch={"spec":{"resources":{"requests":{"storage":"230Mi"}}}}"#,
    )?;
    wait_until_grown()?;
    keelson("volume snapshot db --name=later")?;
    assert_eq!(retired_copies(&server)?, []);
    keelson("down")?;
    keelson("restore $SAFE/last --replace")?;
    wait_until_grown()?;
    let [forgotten] = eventually("the snapshot is a leftover", || {
        <[Retired; 1]>::try_from(retired_copies(&server)?).map_err(|all| format!("{all:?}").into())
    })?;
    assert_eq!(
        (forgotten.kind, forgotten.title()),
        (Kind::LeftoverSnapshot, "default/later".to_owned())
    );
    assert_eq!(
        recover(&server, &forgotten, "later", &image, "node-1")?,
        "snapshot"
    );

    // The period of a volume that was retained begins when it is to be deleted.
    server.kubectl("delete pod later")?;
    let (volume, policy) = (
        format!("pv/recovered-{}", forgotten.id),
        |it: &str| json!({"spec": {"persistentVolumeReclaimPolicy": it}}),
    );
    server.kubectl(&format!("patch {volume} --patch={}", policy("Retain")))?;
    server.kubectl("delete pvc later")?;
    server.kubectl(&format!(
        "wait {volume} --for=jsonpath={{.status.phase}}=Released --timeout=120s"
    ))?;
    let long_ago = json!({"status": {"lastPhaseTransitionTime": "2020-01-01T00:00:00Z"}});
    assert_says(
        &server.kubectl(&format!(
            "patch {volume} --subresource=status --patch={long_ago} --output=json"
        ))?,
        "2020-01-01T",
    );
    let released = server.kubectl(&format!(
        "patch {volume} --patch={} --output=jsonpath={{.status}}",
        policy("Delete")
    ))?;
    assert!(
        released.contains("Released") && !released.contains("2020-01-01T"),
        "{released}"
    );
    Ok(())
}

pub fn outlast_an_older_backup() -> Result<()> {
    let mut cluster = Cluster::start_after(Some("backup $SAFE/empty --no-volumes --unencrypted"))?;
    let restore = |cluster: &Cluster, name: &str| {
        cluster
            .keelson("down")
            .and_then(|_| cluster.keelson(&format!("restore $SAFE/{name} --replace")))
    };
    cluster.replicate(LEFT, "on-both-nodes")?;
    cluster.keelson("backup $SAFE/paired --no-volumes --unencrypted")?;

    // The standby might have newer data, so no pod starts while it is away.
    cluster.switch_off(RIGHT)?;
    assert_says(&restore(&cluster, "paired")?, REQUEST);
    cluster.wait_until_says("why pvc/db", "may have newer data")?;
    cluster.switch_on(RIGHT)?;
    cluster.wait_until_all("the standby has confirmed", |volume| {
        volume.hold().is_none()
    })?;

    cluster.switch_off(LEFT)?;
    assert_fails(cluster.keelson("node remove right"), "may be its last copy");
    restore(&cluster, "empty")?;
    let last = wait_for(&cluster.server, Kind::Standby)?;
    assert_eq!(last.fate, Fate::Kept);
    assert_fails(cluster.keelson("node remove right"), &last.id);
    assert_eq!(
        recover(&cluster.server, &last, "db", &cluster.image, "right")?,
        "on-both-nodes"
    );
    Ok(())
}

/// Returns a line of shell that sets `$image` to the image below a directory that has a word, and
/// `$offset` to the word's place.
fn locate(parent: &str, word: &str) -> String {
    format!("set -- $(grep -aboHm1 {word} {parent}/*/filesystem | tr : ' '); image=$1 offset=$2")
}

/// Damages the sector that has a word in one of a machine's volumes. It writes into the file behind
/// the disk, so that the image keeps its extents, as with a bad block.
pub(super) fn damage_primary(machine: &Machine, word: &str) -> Result<()> {
    let script = format!(
        "{}; sector=$((offset / 512))
        set -- $(xfs_io -rc \"fiemap $offset 1\" $image | sed -n '2s/[^0-9]\\+/ /gp')
        {OVERWRITE} of=$(losetup -nO BACK-FILE $(findmnt -nvo SOURCE -T $image)) seek=$((($4 + sector - $2) * 512))
        dd if=$image iflag=nocache count=0 status=none",
        locate(&format!("{}/*", images_of(machine)), word)
    );
    machine.shell(&script).map(drop)
}

pub fn damage_is_repaired() -> Result<()> {
    let cluster = Cluster::start()?;
    let [left, right] = [LEFT, RIGHT].map(|node| &cluster.workers[node].0);
    let on_right = format!("{}/images", images_of(right));
    cluster.replicate(LEFT, "these-bytes-stay")?;
    right.shell(&format!(
        "{}; {OVERWRITE} of=$image seek=$offset",
        locate(&format!("{on_right}/.standby"), "these-bytes")
    ))?;
    cluster.keelson("volume move db")?;
    assert_eq!(cluster.run_on(RIGHT, "cat /data/mark")?, "these-bytes-stay");
    cluster.wait_for_warning("The standby on right is damaged")?;

    cluster.wait_until_all("the new standby is checked", |volume| {
        volume.standby() == Some("left")
            && volume
                .report
                .as_ref()
                .is_some_and(|it| it.checks.checked_at.is_some())
    })?;
    damage_primary(right, "these-bytes")?;
    // The next check is due in a day, unless the standby forgets the last one.
    left.keelson("down", &["--grace-period=0"])?;
    let forget = r#"import os, re, sys; name = "user.keelson.sums"
for path in sys.argv[1:]: os.setxattr(path, name, re.sub(rb"\"checkedAt\":\d+", b"\"checkedAt\":0", os.getxattr(path, name)))"#;
    left.shell(&format!(
        "cd {}; mkdir m; mount -o loop,nouuid pool.xfs m; python3 -c '{forget}' m/.sums/*; umount m",
        images_of(left)
    ))?;
    start(left, "up")?;
    cluster.wait_for_warning("VolumeRepaired")?;
    assert_eq!(cluster.run_on(RIGHT, "cat /data/mark")?, "these-bytes-stay");
    right.shell(&format!("! grep -q DAMAGE {on_right}/*/filesystem"))?;
    assert_says(&cluster.keelson("volumes")?, "damage found");
    wait_for(&cluster.server, Kind::BeforeRepair).map(drop)
}
