//! What a backup has when nobody sets an option, and how its schedule outlives servers, upgrades
//! and restores.

use keelson_harness::{Machine, Result, eventually, require};

use super::super::{Site, start};
use super::{assert_fails, assert_says, command, create_claim_on, directory, in_safe, keelson};

const PASSPHRASE: &str = "--passphrase-file=$SAFE.words";

/// Returns a site whose first server has the claim `db`, and that claim's directory.
fn with_a_claim(name: &str) -> Result<(Site, Machine, String)> {
    let site = Site::new()?;
    let server = site.fleet.machine(name)?;
    start(&server, "up")?;
    create_claim_on(&server, "db", "node-1")?;
    let data = directory(&server, "db")?;
    server.shell(&in_safe(
        &site,
        &format!("echo sesame >$SAFE.words; seq 9999 >{data}/rows"),
    ))?;
    Ok((site, server, data))
}

/// Waits until a command fails with this text.
fn until_it_fails(site: &Site, machine: &Machine, words: &str, text: &str) -> Result<()> {
    eventually(text, || match keelson(site, machine, words) {
        Err(error) => require(error.to_string().contains(text), error.to_string()),
        Ok(said) => Err(said.into()),
    })
}

fn newest(site: &Site, machine: &Machine, directory: &str) -> Result<String> {
    Ok(machine
        .shell(&in_safe(
            site,
            &format!("ls {directory}/keelson_* | tail -n 1"),
        ))?
        .trim()
        .to_owned())
}

pub fn is_whole_and_encrypted_by_default() -> Result<()> {
    let (site, server, data) = with_a_claim("server")?;
    let keelson = |words: &str| keelson(&site, &server, words);
    let shell = |line: &str| server.shell(&in_safe(&site, line));
    for words in ["backup $SAFE/once", "backup $SAFE --every=6h"] {
        assert_fails(keelson(words), "it needs a passphrase");
    }
    assert_fails(keelson("backup list"), "which backups");
    assert_fails(keelson("backup verify"), "which backup");
    shell("test ! -e $SAFE")?;

    let with_variable = |words: &str| {
        shell(&format!(
            "KEELSON_PASSPHRASE_FILE=$SAFE.words {}",
            command(&site, &server, words)?
        ))
    };
    with_variable("backup $SAFE/once")?;
    assert_fails(keelson("backup verify $SAFE/once"), "it is encrypted");
    assert_says(
        &with_variable("backup verify $SAFE/once")?,
        "default/db on node-1",
    );
    with_variable("backup $SAFE/plain --unencrypted --no-volumes")?;
    assert_says(
        &with_variable("backup verify $SAFE/plain")?,
        "as a backup without the data of volumes",
    );

    // A change keeps what it does not name, and a failed one changes nothing.
    keelson(&format!("backup $SAFE --every=6h --keep=2 {PASSPHRASE}"))?;
    keelson("backup $SAFE --every=1h")?;
    assert_fails(keelson("backup $SAFE.words --every=2h"), "safe.words");
    assert_says(&keelson("backup")?, "Every 1h with volumes");
    assert_says(
        &keelson("backup")?,
        "encrypted and taken by node-1, where the last 2 stay, and those of 7 days",
    );
    let full = newest(&site, &server, "$SAFE")?;
    assert_eq!(shell(&format!("head -c 14 {full}"))?, "keelson sealed");
    assert_says(&keelson("backup verify")?, "volumes.backup is good.");

    shell(&format!("rm {data}/rows"))?;
    for _ in 0..3 {
        keelson("backup --now")?;
    }
    assert_says(
        &keelson("backup")?,
        "the last before default/db lost most of its data",
    );
    keelson(&format!("restore {full} --claim=default/db --to=$SAFE.out"))?;
    shell("seq 9999 | cmp - $SAFE.out/volume/rows")?;

    assert_says(&keelson("backup --newest")?, "Its volumes were not read");
    shell("rm -r $SAFE/*")?;
    assert_fails(keelson("backup"), "is gone from");
    keelson("backup --now")?;
    assert_says(&keelson("backup")?, "default/db  ");
    Ok(())
}

/// The files are as release 0.7.0 writes them.
pub fn takes_in_the_schedules_of_an_earlier_release() -> Result<()> {
    let (site, first, _) = with_a_claim("first")?;
    let second = site.fleet.machine("second")?;
    start(&second, &first.invitation("server")?)?;
    let rests = [
        r#""passphrase": null"#,
        r#""passphrase": "p", "volumes": {"max_pause": {"secs": 10, "nanos": 0}}"#,
    ];
    for (number, (machine, rest)) in [&first, &second].into_iter().zip(rests).enumerate() {
        let periods = r#""periods": {"days": 9, "weeks": 0, "months": 0}"#;
        let text = format!(
            r#"{{"shelf": {{"directory": "$SAFE/{number}"}}, "every": "PT6H", "keep": 3, {periods}, {rest}}}"#
        );
        let root = machine.cluster.root().display();
        machine.shell(&in_safe(
            &site,
            &format!("cd {root}/etc/keelson; echo '{text}' >new; mv new backups.json"),
        ))?;
    }
    eventually("both schedules go on", || {
        first.shell(&in_safe(
            &site,
            "ls $SAFE/0/*Z.backup $SAFE/1/*Z.volumes.backup",
        ))
    })?;
    for machine in [&first, &second] {
        until_it_fails(
            &site,
            machine,
            "status",
            "have no volumes and hold the cluster's keys in the clear",
        )?;
    }
    assert_fails(
        keelson(&site, &first, "backup verify $SAFE/0/*Z.backup"),
        "lacks the data of volumes",
    );
    let shown = keelson(
        &site,
        &second,
        "backup $SAFE/0 --every=6h --volumes --unencrypted",
    )?;
    assert_eq!(
        shown
            .matches("the last 3 stay, and those of 9 days, 4 weeks and 6 months")
            .count(),
        2,
        "{shown}"
    );
    for machine in [&first, &second] {
        eventually("the owner has chosen", || keelson(&site, machine, "status"))?;
    }
    let plain = newest(&site, &first, "$SAFE/0")?;
    keelson(&site, &first, "backup $SAFE/0 --every=6h --schedule=second")?;
    assert_fails(
        keelson(&site, &first, "backup --off --schedule=third"),
        "no schedule third",
    );
    keelson(&site, &first, "backup --off --schedule=second")?;
    assert_eq!(
        keelson(&site, &second, "backup")?
            .matches("stay, and")
            .count(),
        1
    );

    // The unencrypted backup of one schedule does not have the passphrase of the other.
    for machine in [&first, &second] {
        keelson(&site, machine, "down")?;
    }
    let bare = site.fleet.machine("bare")?;
    keelson(
        &site,
        &bare,
        &format!("restore {plain} --move=node-1=second"),
    )?;
    until_it_fails(&site, &bare, "status", "lacks the schedule's passphrase")?;
    let encrypted = newest(&site, &bare, "$SAFE/1")?;
    assert_fails(
        keelson(&site, &bare, &format!("backup verify {encrypted}")),
        "it is encrypted",
    );
    assert_fails(
        keelson(&site, &bare, "backup --schedule=second --every=1h"),
        "it needs a passphrase",
    );
    keelson(
        &site,
        &bare,
        &format!("backup $SAFE/1 --every=1h {PASSPHRASE}"),
    )
    .map(drop)
}

pub fn outlives_its_server() -> Result<()> {
    let (site, first, _) = with_a_claim("first")?;
    let (mut second, third) = (site.fleet.machine("second")?, site.fleet.machine("third")?);
    for machine in [&second, &third] {
        start(machine, &first.invitation("server")?)?;
    }
    keelson(
        &site,
        &second,
        &format!("backup $SAFE --every=15s {PASSPHRASE}"),
    )?;
    assert_says(&keelson(&site, &first, "backup")?, "taken by second");
    second.power_cut()?;
    let before = newest(&site, &first, "$SAFE")?;
    eventually("another server takes over", || {
        require(newest(&site, &first, "$SAFE")? != before, &*before)
    })?;
    keelson(&site, &third, "backup --every=6h")?;
    assert_eq!(
        first.shell(&in_safe(
            &site,
            "ls -d $SAFE/keelson-volumes/scheduled-* | wc -l"
        ))?,
        "1\n"
    );
    site.fleet.boot(&mut second)?;
    start(&second, "up")?;

    // Only the third server has this directory.
    third.shell(&in_safe(&site, "mount --mkdir -t tmpfs none $SAFE.own"))?;
    keelson(&site, &third, "backup $SAFE.own --every=6h")?;
    assert_says(
        &keelson(&site, &first, "backup --keep=5")?,
        "They are on third",
    );
    assert_says(&newest(&site, &third, "$SAFE.own")?, "_00000002_");
    assert_says(
        &keelson(&site, &first, "node remove third")?,
        "It took the scheduled backups",
    );
    for machine in [&first, &second] {
        until_it_fails(&site, machine, "status", "lacks the directory")?;
    }
    eventually("the metric shows it", || {
        let metrics = first.kubectl("get --raw /metrics")?;
        require(
            metrics.contains("backup_failing{kind=\"scheduled\",node=\"third\"} 1"),
            "no such series",
        )
    })?;
    assert_eq!(first.shell(&in_safe(&site, "ls -A $SAFE.own"))?, "");
    keelson(&site, &second, "backup $SAFE --every=6h")?;
    eventually("all is well again", || keelson(&site, &first, "status")).map(drop)
}

pub fn resumes_after_a_restore_unless_the_original_lives() -> Result<()> {
    let (site, mut original, _) = with_a_claim("original")?;
    keelson(
        &site,
        &original,
        &format!("backup $SAFE/first --no-volumes {PASSPHRASE}"),
    )?;
    keelson(
        &site,
        &original,
        &format!("backup $SAFE --every=5s --keep=900 {PASSPHRASE}"),
    )?;
    let backup = newest(&site, &original, "$SAFE")?;

    // The backup is from before the schedule, which the machine remembers.
    keelson(&site, &original, "down")?;
    keelson(&site, &original, "restore $SAFE/first --replace")?;
    let before = newest(&site, &original, "$SAFE")?;
    eventually("the schedule resumes", || {
        require(newest(&site, &original, "$SAFE")? != before, &*before)
    })?;

    let trial = site.fleet.machine("trial")?;
    keelson(
        &site,
        &trial,
        &format!("restore {backup} --trial {PASSPHRASE}"),
    )?;
    assert_fails(
        keelson(&site, &trial, "status"),
        "a trial restore takes no scheduled backups",
    );

    // The copy reaches the backups, and not the original.
    let copy = site.fleet.machine("copy")?;
    copy.shell(&format!("ip route add prohibit {}", original.address))?;
    keelson(&site, &copy, &format!("restore {backup} {PASSPHRASE}"))?;
    until_it_fails(
        &site,
        &copy,
        "status",
        "another cluster with the same schedule",
    )?;
    assert_fails(
        keelson(&site, &copy, "backup --now"),
        "another cluster with the same schedule",
    );
    let has_written = format!(
        "test -e {}/var/lib/keelson/backup/last",
        copy.cluster.root().display()
    );
    assert!(
        copy.shell(&has_written).is_err(),
        "the copy has taken a backup"
    );
    keelson(&site, &original, "backup --now")?;

    original.power_cut()?;
    eventually("the copy takes the original's place", || {
        copy.shell(&has_written)
    })?;
    eventually("all is well again", || keelson(&site, &copy, "status")).map(drop)
}
