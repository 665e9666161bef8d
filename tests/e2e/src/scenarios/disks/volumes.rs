//! A worker's volume is not mounted, is purged, and is given up.

use std::io::Write;
use std::process::{Command, Stdio};

use keelson_harness::{Machine, Result, eventually, program};
use serde_json::Value;

use super::{Site, agent_metrics, claim, create, get, in_pod, pod, prepare, start, warnings};

const CREATE: &str = "keelson.dev/create-directory";

pub fn never_replaced_by_nothing() -> Result<()> {
    let site = Site::new()?;
    let (server, worker) = (site.fleet.machine("server")?, site.fleet.machine("worker")?);
    start(&server, "up")?;
    let invitation = server.invitation("worker")?;
    start(&worker, &invitation)?;
    prepare(&server)?;
    create(&server, "persistentvolumeclaims", &claim("db"))?;
    create(&server, "pods", &pod("db", &site.push("1")?, "worker"))?;
    eventually("the pod writes", || {
        in_pod(&server, "db", "echo rows >/data/table")
    })?;
    let volume = get(&server, "persistentvolumeclaims/db")?["spec"]["volumeName"]
        .as_str()
        .map(str::to_owned);
    let volume = volume.ok_or("the claim is bound")?;
    let folder = worker
        .cluster
        .root()
        .join("var/lib/keelson/nodes/worker/agent/volumes");
    let (directory, away) = (folder.join(&volume), folder.with_extension("away"));

    // Its disk is not mounted, and it is of a release that did not annotate volumes.
    worker.keelson("down", &["--grace-period=0"])?;
    server.kubectl(&format!("annotate pv {volume} {CREATE}-"))?;
    // As a volume is that was created after the backup from which the cluster has been restored.
    std::fs::create_dir(folder.join("pvc-unknown"))?;
    std::fs::rename(&folder, &away)?;
    start(&worker, "up")?;
    is_reported_lost(&server, &volume)?;
    assert!(!directory.exists());
    std::fs::rename(&away, &folder)?;
    assert_eq!(
        eventually("the pod has its data again", || in_pod(
            &server,
            "db",
            "cat /data/table"
        ))?,
        "rows"
    );
    eventually("nothing is wrong", || server.keelson("status", &[]))?;

    a_read_only_disk_shows(&server, &worker, &site.push("2")?)?;

    let asked = purge_at_a_terminal(&worker, "no\n")?;
    assert!(
        asked.contains(&format!(
            "{}  (PersistentVolumeClaim default/db)",
            directory.display()
        )),
        "{asked}"
    );
    assert!(
        asked.contains("pvc-unknown") && asked.contains("nothing was changed"),
        "{asked}"
    );
    let unasked = worker
        .keelson("down", &["--purge"])
        .unwrap_or_else(|error| error.to_string());
    assert!(
        unasked.contains("there is no terminal to ask") && unasked.contains(&volume),
        "{unasked}"
    );
    assert_eq!(in_pod(&server, "db", "cat /data/table")?, "rows");
    assert!(
        worker
            .keelson("down", &["--purge", "--yes", "--grace-period=0"])?
            .contains(&volume)
    );

    start(&worker, &invitation)?;
    is_reported_lost(&server, &volume)?;
    assert!(!directory.exists());
    server.kubectl(&format!("annotate pv {volume} {CREATE}=true --overwrite"))?;
    assert_eq!(
        eventually("the pod runs", || in_pod(&server, "db", "ls /data"))?,
        ""
    );
    let annotations: Value = serde_json::from_str(&server.kubectl(&format!(
        "get pv {volume} -o jsonpath={{.metadata.annotations}}"
    ))?)?;
    assert_eq!(
        annotations[CREATE], "false",
        "one loss is accepted, and not the next"
    );
    purge_at_a_terminal(&worker, "yes\n")?;
    assert!(!folder.exists());
    Ok(())
}

fn a_read_only_disk_shows(server: &Machine, worker: &Machine, image: &str) -> Result<()> {
    let agent = worker
        .cluster
        .root()
        .join("var/lib/keelson/nodes/worker/agent")
        .display()
        .to_string();
    worker.shell(&format!(
        "mount --rbind {agent} {agent}; mount -o remount,bind,ro {agent}"
    ))?;
    let mut second = pod("second", image, "worker");
    second["spec"]["volumes"][0] = serde_json::json!({ "name": "data", "emptyDir": {} });
    create(server, "pods", &second)?;
    eventually("`why` names the disk", || {
        match server.keelson("why", &[])? {
            said if said.contains(&format!(
                "the disk of {agent} on node/worker has turned read-only"
            )) =>
            {
                Ok(())
            }
            said => Err(said.into()),
        }
    })?;
    worker.shell(&format!("mount -o remount,bind,rw {agent}"))?;
    eventually("the pod runs", || in_pod(server, "second", "true"))?;
    server.kubectl("delete pod second")?;
    worker.shell(&format!("umount --lazy {agent}"))?;
    eventually("nothing is wrong", || server.keelson("status", &[])).map(drop)
}

fn is_reported_lost(server: &Machine, volume: &str) -> Result<()> {
    let remedy = format!("kubectl annotate pv {volume} {CREATE}=true");
    let printed = |action, words: &[&str]| {
        server
            .keelson(action, words)
            .unwrap_or_else(|error| error.to_string())
    };
    eventually("the loss is reported", || {
        let reports = [
            (warnings(server)?.join("\n"), "VolumeDataLost"),
            (printed("status", &[]), volume),
            (printed("why", &["pod/db"]), &remedy),
            (printed("why", &["pvc/db"]), &remedy),
            (printed("why", &[]), volume),
            (
                agent_metrics(server, "worker")?,
                r#"keelson_nodeagent_unusable{kind="volume"} 1"#,
            ),
        ];
        let silent = reports
            .into_iter()
            .find(|(report, expected)| !report.contains(expected));
        silent.map_or(Ok(()), |(report, expected)| {
            Err(format!("no {expected:?} in {report}").into())
        })
    })
}

/// Returns what the terminal showed.
fn purge_at_a_terminal(machine: &Machine, typed: &str) -> Result<String> {
    let line = format!(
        "'{}' down --purge --grace-period=0 --root={}",
        program("keelson")?.display(),
        machine.cluster.root().display()
    );
    machine.within(|| {
        let mut script = Command::new("script");
        let mut script = script
            .args(["-qc", &line, "/dev/null"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        // It stays open, or `script` would type the end of the input as well.
        let mut keyboard = script.stdin.take().ok_or("standard input was piped")?;
        keyboard.write_all(typed.as_bytes())?;
        Ok(String::from_utf8_lossy(&script.wait_with_output()?.stdout).into_owned())
    })
}
