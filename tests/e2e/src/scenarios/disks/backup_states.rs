//! A claim's backup state follows what is at the destination, and all interfaces show the same one.

use keelson_harness::{Result, eventually};
use serde_json::Value;

use super::backups::{assert_fails, assert_says, create_claim_on, directory, in_safe, keelson};
use super::{Site, start};

const WITH_DATA: &str = "--volumes --passphrase-file=$SAFE/word";
const NEWEST: &str = "often/$(ls $SAFE/often | grep '^keelson_.*backup$' | tail -1)";

pub fn follow_the_destination() -> Result<()> {
    let site = Site::new()?;
    let (server, worker) = (site.fleet.machine("server")?, site.fleet.machine("worker")?);
    let keelson = |words: &str| keelson(&site, &server, words);
    let shell = |line: &str| server.shell(&in_safe(&site, line));
    let verify = |file: &str| {
        keelson(&format!(
            "backup verify $SAFE/{file} --passphrase-file=$SAFE/word"
        ))
    };
    // Returns the claim's entry in `keelson volumes`, after it has checked the state there, for the
    // team and in the metrics.
    let expect = |claim: &str, state: &str| -> Result<Value> {
        let shown = |flags: &str| -> Result<Value> {
            let listed: Value = serde_json::from_str(&keelson(&format!(
                "volumes -n default --output=json {flags}"
            ))?)?;
            let mut claims = listed["claims"].as_array().into_iter().flatten();
            Ok(claims
                .find(|it| it["name"] == claim)
                .ok_or("the claim is not listed")?
                .clone())
        };
        let (whole, of_team) = (shown("")?, shown("--as=annika")?);
        assert!(
            whole["backup"]["state"] == state && of_team["backup"]["state"] == state,
            "{whole:#}\n{of_team:#}"
        );
        assert!(
            of_team["backup"]["place"] == whole["backup"]["place"]
                && of_team["backup"]["detail"].is_null()
        );
        let metrics = server.kubectl("get --raw /metrics")?;
        let is_own = |line: &&str| {
            line.contains("claim_backup_state{") && line.contains(&format!("\"{claim}\""))
        };
        assert_says(
            &String::from_iter(metrics.lines().filter(is_own)),
            &format!("state=\"{state}\""),
        );
        Ok(whole)
    };
    start(&server, "up")?;
    start(&worker, &server.invitation("worker")?)?;
    shell("mkdir $SAFE; echo sesame >$SAFE/word; echo wrong >$SAFE/wrong")?;
    server.kubectl("create rolebinding annika --clusterrole=edit --user=annika")?;
    for (claim, node) in [("here", "node-1"), ("there", "worker")] {
        create_claim_on(&server, claim, node)?;
        shell(&format!(
            "head -c 100k /dev/urandom >{}/f",
            directory(&server, claim)?
        ))?;
    }

    // A claim without a backup is a warning, which no failure of `status` follows.
    expect("there", "Never")?;
    assert_says(
        &eventually("the cluster is healthy", || keelson("status"))?,
        "default/there has no copy on another",
    );
    let said = keelson("why --as=annika -n default")?;
    assert!(
        said.contains("persistentvolumeclaim/there has no copy")
            && !said.contains("Nothing is wrong"),
        "{said}"
    );
    assert_fails(
        server.kubectl("get --raw /keelson/v1/backups --as=annika"),
        "orbidden",
    );

    // Only the verification of the last backup counts.
    keelson(&format!("backup $SAFE/first {WITH_DATA}"))?;
    expect("here", "SameDisk")?;
    server.kubectl("annotate pvc here keelson.dev/backup=false")?;
    expect("here", "OptedOut")?;
    verify("first")?;
    expect("there", "Verified")?;
    keelson(&format!("backup $SAFE/second {WITH_DATA}"))?;
    verify("first")?;
    assert!(expect("there", "Saved")?["readBack"].is_null());
    assert_says(&keelson("why")?, "Nothing is wrong");

    // A wrong passphrase is no damage, and a file that has come back is good again.
    assert!(keelson("backup verify $SAFE/second --passphrase-file=$SAFE/wrong").is_err());
    expect("there", "Saved")?;
    shell("mv $SAFE/second $SAFE/spare")?;
    assert!(verify("second").is_err());
    expect("there", "Missing")?;
    shell(
        "cp $SAFE/spare $SAFE/second; echo damage | dd of=$SAFE/second bs=1 seek=500 conv=notrunc",
    )?;
    assert!(verify("second").is_err());
    expect("there", "Damaged")?;
    shell("mv $SAFE/spare $SAFE/second")?;
    verify("second")?;
    expect("there", "Verified")?;

    shell("find $SAFE/keelson-volumes -path '*_there_*' -size +90k -delete")?;
    assert!(verify("second").is_err());
    assert!(expect("there", "Damaged")?["lastBackup"].is_null());
    assert_fails(keelson("status"), "default/there has a damaged backup");
    assert_says(
        &keelson("why pvc/there --as=annika -n default")?,
        "Cause: persistentvolumeclaim/there has a damaged",
    );

    // A schedule notices that its data or its files are gone, and its next backup mends that.
    keelson(&format!("backup $SAFE/often --every=24h {WITH_DATA}"))?;
    expect("there", "Verified")?;
    for (loss, state) in [
        (
            "find $SAFE/often/keelson-volumes -size +90k -delete",
            "Damaged",
        ),
        ("rm $SAFE/often/keelson_*", "Missing"),
    ] {
        shell(loss)?;
        assert_fails(keelson("backup"), "default/there");
        expect("there", state)?;
        eventually("status fails", || {
            keelson("status").map_or(Ok(()), |said| Err(said.into()))
        })?;
        keelson("backup --now")?;
        expect("there", "Verified")?;
        verify(NEWEST)?;
    }
    shell(&format!(
        "echo damage | dd of=$SAFE/{NEWEST} bs=1 seek=5000 conv=notrunc"
    ))?;
    assert!(verify(NEWEST).is_err());
    expect("there", "Damaged")?;
    keelson("backup --now")?;

    // A run that fails is recorded, although the backup before it is still there.
    shell("mount --bind -o ro $SAFE/often $SAFE/often")?;
    let outcome = keelson("backup --now");
    shell("umount $SAFE/often")?;
    assert!(outcome.is_err());
    assert!(expect("there", "Failed")?["lastBackup"].is_string());
    Ok(())
}
