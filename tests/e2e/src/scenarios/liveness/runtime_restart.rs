//! Pods that end while neither containerd nor the agent runs, as during a restart of the unit.

use keelson_harness::{Result, eventually};
use nix::sys::signal::Signal;
use serde_json::json;

use super::site::{IMAGE, Site, matching, signal};

const EXITS: [(&str, i32); 2] = [("Succeeded", 0), ("Failed", 7)];

pub fn pods_keep_their_exit_codes() -> Result<()> {
    Site::run(1, 1, |site| {
        site.up(1)?;
        let kubectl = site.world.kubectl()?;
        for (_, code) in EXITS {
            let script = format!("until [ -e /locks/go ]; do sleep 0.1; done; exit {code}");
            let container = json!({ "name": "work", "image": IMAGE, "imagePullPolicy": "Never",
                "command": ["sh", "-c", script], "volumeMounts": [{ "name": "locks", "mountPath": "/locks" }] });
            let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": format!("exit-{code}") },
                "spec": { "restartPolicy": "Never", "containers": [container],
                    "volumes": [{ "name": "locks", "hostPath": { "path": site.locks() } }] } });
            kubectl.feed("create --validate=false --filename=-", &pod.to_string())?;
        }
        kubectl.run("wait --for=condition=Ready pods --all --timeout=120s")?;
        let (pids, containers) = (site.pids()?, site.containers()?);

        signal([pids["supervisor"]], Signal::SIGSTOP);
        signal(
            [pids["nodeagent-node-1"], pids["containerd-node-1"]],
            Signal::SIGKILL,
        );
        std::fs::write(site.locks().join("go"), "")?;
        let ended = eventually("the containers have ended", || {
            if matching("^sh -c until")?.is_empty() {
                Ok(())
            } else {
                Err("one runs".into())
            }
        });
        signal([pids["supervisor"]], Signal::SIGCONT);
        ended?;

        for (phase, code) in EXITS {
            let status = eventually("the pod has ended", || {
                let status = kubectl.get(&format!("pod exit-{code}"))?["status"].take();
                if status["phase"] == "Running" {
                    Err(status.to_string().into())
                } else {
                    Ok(status)
                }
            })?;
            let exit_code = &status["containerStatuses"][0]["state"]["terminated"]["exitCode"];
            assert_eq!(
                (&status["phase"], exit_code),
                (&json!(phase), &json!(code)),
                "{status}"
            );
        }
        assert_eq!(site.containers()?, containers);
        Ok(())
    })
}
