//! `keelson down` ends pods as a deletion would, and `--purge` leaves nothing, whatever others have
//! mounted.

use keelson_harness::Result;
use serde_json::json;

use crate::scenarios::machines::{IMAGE, create, get, load_image, on_machines, until};

pub fn in_order() -> Result<()> {
    on_machines(["alpha"], |_, [machine]| {
        machine.start("up --network namespaces")?;
        load_image(machine)?;
        let notes = machine.cluster.root().join("notes");
        let container = |name: &str| {
            let script = format!(
                "trap 'echo {name} >>/notes; exit' TERM; echo up >>/notes; sleep 1d & wait"
            );
            json!({ "name": name, "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script],
                "volumeMounts": [{ "name": "notes", "mountPath": "/notes" }] })
        };
        let (mut main, mut sidecar) = (container("main"), container("sidecar"));
        main["lifecycle"] =
            json!({ "preStop": { "exec": { "command": ["sh", "-c", "echo hook >>/notes"] } } });
        sidecar["restartPolicy"] = "Always".into();
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "careful" }, "spec": {
            "containers": [main], "initContainers": [sidecar], "terminationGracePeriodSeconds": 600,
            "volumes": [{ "name": "notes", "hostPath": { "path": notes, "type": "FileOrCreate" } }] } });
        create(machine, &pod)?;
        let read = || Ok(std::fs::read_to_string(&notes)?);
        let ready = || {
            until(5, "\"True\"", || {
                Ok(get(machine, "pod careful")?["status"]["conditions"].to_string())
            })
        };
        until(2, "up", read)?;
        ready()?;

        machine.keelson("down", &[])?;
        assert_eq!(read()?, "up\nup\nhook\nmain\nsidecar\n");
        machine.up()?;
        until(4, "up", read)?;
        ready()?;

        machine.shell("ip netns add foreign")?;
        machine.keelson("down", &["--purge", "--yes", "--grace-period=0"])?;
        assert_eq!(read()?.matches("hook").count(), 1);
        assert_eq!(
            machine.shell("nsenter --net=/run/netns/foreign ls /run/netns")?,
            "foreign\n"
        );
        Ok(())
    })
}
