//! A broken package stops at the first machine. A good one reaches all, also one that was off or
//! had opted out, and can be undone, whatever has failed since.

use keelson_harness::{Fleet, Machine, Result};

use super::{Release, install, own_keelson, set_up, write};
use crate::scenarios::machines::{refused, until};
use crate::scenarios::operations::path;

pub fn story(fleet: &Fleet, [alpha, witness, worker]: &mut [Machine; 3]) -> Result<()> {
    set_up(alpha, "up")?;
    install(witness)?;
    witness.shell(&own_keelson(witness, &alpha.invitation("witness")?))?;
    set_up(worker, &alpha.invitation("worker")?)?;
    let release = Release::new()?;
    let upgrade = |word: &str| alpha.keelson("upgrade", &["--cluster", word]);
    let status = || alpha.keelson("status", &["--cluster"]);
    refused(
        alpha.keelson("node", &["reboot", "worker"]),
        "does not start Keelson at boot",
    );

    let supervisors = [
        witness.cluster.pid_of("supervisor")?,
        worker.cluster.pid_of("supervisor")?,
    ];
    until(3, " healthy", status)?;
    refused(
        upgrade(&release.pack(Some("apiserver"))?),
        "the new apiserver does not come up",
    );
    assert!(!release.runs_on(alpha)?);
    assert_eq!(
        [
            witness.cluster.pid_of("supervisor")?,
            worker.cluster.pid_of("supervisor")?
        ],
        supervisors
    );

    write(worker, "etc/keelson/config.yaml", "opt-out: upgrades")?;
    worker.power_cut()?;
    assert!(upgrade(&release.pack(None)?)?.contains("worker does not respond"));
    assert!(release.runs_on(alpha)? && release.runs_on(witness)?);
    let backup = || {
        alpha.shell(&format!(
            "cksum {}",
            path(alpha, "var/lib/keelson/programs/previous/cluster.backup")
        ))
    };
    let before = backup()?;
    refused(
        upgrade(&release.pack(Some("apiserver"))?),
        "the new apiserver does not come up",
    );
    assert_eq!(backup()?, before);
    fleet.boot(worker)?;
    worker.shell(&own_keelson(worker, "up"))?;
    until(1, "worker, which has opted out", status)?;
    assert!(!release.runs_on(worker)?);
    write(worker, "etc/keelson/config.yaml", "")?;
    until(1, "true", || Ok(release.runs_on(worker)?.to_string()))?;

    upgrade("--back")?;
    for machine in [&*alpha, witness, worker] {
        assert!(!release.runs_on(machine)?, "{}", machine.name);
    }
    Ok(())
}
