//! A schedule with volumes while a node is off: what stays, what goes, and where it shows.

use keelson_harness::{Result, eventually};

use super::super::{Site, start};
use super::{assert_fails, assert_says, create_claim_on, directory, in_safe, keelson};

pub fn partial_backups_push_out_no_whole_one() -> Result<()> {
    let site = Site::new()?;
    let (server, mut worker) = (site.fleet.machine("server")?, site.fleet.machine("worker")?);
    let (keelson, shell) = (
        |words: &str| keelson(&site, &server, words),
        |line: &str| server.shell(&in_safe(&site, line)),
    );
    start(&server, "up")?;
    start(&worker, &server.invitation("worker")?)?;
    for (claim, node) in [("here", "node-1"), ("there", "worker")] {
        create_claim_on(&server, claim, node)?;
        shell(&format!("echo {claim} >{}/f", directory(&server, claim)?))?;
    }
    keelson("backup $SAFE --every=24h --keep=1 --volumes --unencrypted")?;
    keelson("backup $SAFE/by-hand --volumes --unencrypted")?;

    worker.power_cut()?;
    for _ in 0..2 {
        assert_fails(
            keelson("backup --now"),
            "default/there: cannot reach the node worker",
        );
    }
    assert_eq!(
        shell("cd $SAFE; ls keelson_* | sed 's/.*_0*\\(.\\)_.*Z/\\1/'")?,
        "1.volumes.backup\n3.partial.backup\n"
    );
    assert_eq!(
        shell("ls $SAFE/keelson-volumes/scheduled-*/default_here_*/snapshots | wc -l")?,
        "2\n"
    );
    let shows = |text: &str, read: &dyn Fn() -> Result<String>| {
        eventually(text, || {
            let said = read().unwrap_or_else(|error| error.to_string());
            if said.contains(text) {
                Ok(())
            } else {
                Err(said.into())
            }
        })
    };
    let metric = || {
        let metrics = server.kubectl("get --raw /metrics")?;
        Ok(metrics
            .lines()
            .filter(|line| line.contains("backup_failing{") && line.contains("scheduled"))
            .collect())
    };
    shows("are partial: default/there", &|| keelson("status"))?;
    shows("default/there", &|| keelson("why"))?;
    shows("} 1", &metric)?;
    assert_fails(
        keelson("backup verify $SAFE/*.partial.backup"),
        "default/there: cannot reach",
    );
    assert_fails(
        keelson("restore $SAFE --at=now --claim=default/there --as=x"),
        "no whole copy of default/there",
    );

    // A node that was removed is lost, so its volume comes here.
    server.kubectl("delete node worker")?;
    assert_says(
        &keelson("restore $SAFE/*_00000001_* --volumes")?,
        "default/there: restored on node-1",
    );
    server.kubectl("delete pvc here")?;
    keelson("backup --now")?;
    shows("} 0", &metric)?;
    assert_eq!(
        shell("ls $SAFE/keelson_* | wc -l; ls $SAFE/keelson-volumes/scheduled-* | cut -d_ -f2")?,
        "1\nthere\n"
    );
    keelson("backup verify $SAFE/by-hand")?;
    let with_restic = "RESTIC_PASSWORD=$(tar xOf $SAFE/keelson_* etc/keelson/volume-backups.secret) \
        restic --no-cache --quiet --repo $SAFE/keelson-volumes/scheduled-*/* dump latest /volume/f";
    assert_eq!(shell(with_restic)?, "there\n");
    Ok(())
}
