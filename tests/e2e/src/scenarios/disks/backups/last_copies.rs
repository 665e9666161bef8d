//! Neither a schedule nor a restore goes by names: the last copy of anything stays, and no outdated
//! one passes for restored.

use keelson_harness::Result;
use serde_json::Value;

use super::super::{Site, start};
use super::{assert_fails, assert_says, create_claim_on, directory, in_safe, keelson};

/// A schedule's directory as commit abe21b52 wrote it, on a server that was also called node-1.
const EARLIER_CLUSTER: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../data/volume-backups-1.tar.gz"
);

pub fn outlast_a_schedule() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    let shell = |line: &str| server.shell(&in_safe(&site, line));
    let plain = |words: &str| keelson(&site, &server, words);
    let keelson = |words: &str| plain(&format!("{words} --passphrase-file=$SAFE/word"));
    let numbers = || shell("cd $SAFE; ls keelson_* | cut -d_ -f3 | tr -d '0\\n'");
    shell(&format!(
        "mkdir $SAFE; tar -xf '{EARLIER_CLUSTER}' -C $SAFE; echo sesame >$SAFE/word"
    ))?;
    assert_says(&keelson("backup list $SAFE")?, "1 of 1");

    // A new cluster gets the old one's data and its schedule.
    start(&server, "up")?;
    keelson("restore $SAFE --at=now --namespace=shop")?;
    let data = directory(&server, "data --namespace=shop")?;
    assert_eq!(
        shell(&format!(
            "cat {data}/rows; head -c 100k /dev/urandom >{data}/photo"
        ))?,
        "earlier\n"
    );
    assert_says(
        &keelson("backup $SAFE --every=24h --keep=1")?,
        "does not expire: it is of another cluster",
    );
    assert_fails(
        keelson("restore $SAFE --at=now --volumes"),
        "more than one cluster",
    );
    let shown: Value = serde_json::from_str(&plain("volumes --output=json")?)?;
    assert!(shown["claims"][0]["readBack"].is_string(), "{shown}");

    // The schedule finds damage when that pack has its turn, and the next backup does without it.
    shell(
        "echo damage | dd of=$(find $SAFE/keelson-volumes -size +90k) bs=1 seek=5000 conv=notrunc",
    )?;
    assert_fails(
        keelson("restore $SAFE/*_00000002_* --claim=shop/data --as=copy"),
        "/photo: data/",
    );
    assert_eq!(server.kubectl("get pv --output=name")?.lines().count(), 1);
    assert_says(
        &keelson("restore $SAFE/*_00000002_* --claim=shop/data --as=copy --allow-partial")?,
        "lacks /photo",
    );
    assert_eq!(
        shell(&format!(
            "ls {}",
            directory(&server, "copy --namespace=shop")?
        ))?,
        "rows\n"
    );
    server.kubectl("delete pvc copy --namespace=shop")?;
    assert_fails(
        plain("backup --now").and_then(|_| plain("backup --now")),
        "/photo: data/",
    );
    plain("backup --now")?;
    let before = numbers()?;
    assert_eq!(before.len(), 2, "{before}");

    // An empty directory in the place of the lost one does not push its last copy out.
    shell(&format!("rm -r {data}; mkdir {data}"))?;
    plain("backup --now")?;
    assert_says(
        &plain("backup")?,
        "no later backup has its data of shop/data",
    );
    let restore = format!("restore $SAFE/*_0000000{}_* --volumes", &before[1..]);
    assert_says(&keelson(&restore)?, "may not have the data of this backup");
    shell(&format!("rmdir {data}"))?;
    keelson(&restore)?;
    assert_eq!(shell(&format!("ls {data}"))?, "photo\nrows\n");
    plain("backup --now")?;
    assert!(
        !numbers()?.starts_with(&before),
        "a copy that is restored and backed up again expires"
    );

    // The deletion of a claim whose data is lost does not give its last copy up.
    shell(&format!("rm -r {data}"))?;
    server.kubectl("delete pvc data --namespace=shop")?;
    plain("backup --now")?;
    assert_says(
        &plain("backup")?,
        "no later backup has its data of shop/data",
    );
    Ok(())
}

pub fn are_told_from_leftovers() -> Result<()> {
    let site = Site::new()?;
    let server = site.fleet.machine("server")?;
    let (mut first, mut second) = (site.fleet.machine("first")?, site.fleet.machine("second")?);
    let keelson = |words: &str| keelson(&site, &server, words);
    let in_volume = |line: &str| server.shell(&format!("cd {}; {line}", directory(&server, "db")?));
    start(&server, "up")?;
    for worker in [&first, &second] {
        start(worker, &server.invitation("worker")?)?;
    }
    create_claim_on(&server, "db", "first")?;
    in_volume("echo january >f")?;
    keelson("backup $SAFE/january --volumes --unencrypted")?;
    first.power_cut()?;
    keelson("restore $SAFE/january --volumes --move=first=second")?;
    site.fleet.boot(&mut first)?;
    start(&first, "up")?;
    in_volume("echo june >f")?;
    keelson("backup $SAFE/june --volumes --unencrypted")?;
    second.power_cut()?;
    assert_says(
        &keelson("restore $SAFE/june --volumes --move=second=first")?,
        "is kept as the retired copy",
    );
    assert_eq!(in_volume("cat f ../.retired/*/f")?, "june\njanuary\n");

    // The disk goes back in time under the volume that is in use.
    in_volume("rm f; mv -T ../.retired/* $PWD")?;
    assert_fails(
        keelson("restore $SAFE/june --volumes"),
        "the copy on first is older than the backup",
    );
    Ok(())
}
