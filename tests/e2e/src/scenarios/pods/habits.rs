//! What published charts rely on without saying so.

use keelson_harness::{Result, Scenario};
use serde_json::json;

use super::{create, event, idle, ready, shell};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 1] = [Scenario::beside("pods-as-charts-have-them", chart)];

fn chart(world: &World) -> Result<()> {
    let kubectl = world.namespace("habits")?;
    let mounts =
        json!([{ "name": "work", "mountPath": "/work" }, { "name": "fast", "mountPath": "/fast" }]);
    let mut spec = idle(world)?;
    spec["securityContext"] = json!({ "runAsUser": 1001, "fsGroup": 1001 });
    spec["imagePullSecrets"] = json!([{ "name": "pull" }, { "name": "never-made" }]);
    spec["volumes"] =
        json!([{ "name": "work" }, { "name": "fast", "emptyDir": { "medium": "Memory" } }]);
    spec["containers"][0]["volumeMounts"] = mounts.clone();
    spec["containers"][0]["resources"] = json!({ "limits": { "memory": "32Mi" } });
    create(&kubectl, "bounded", spec.clone())?;

    // Without a limit of its own, it may take more than the container after it.
    let script = "dd if=/dev/zero of=/dev/null bs=64M count=1 && echo \"WORD='ahoy'\" > /work/env";
    spec["initContainers"] = json!([{
        "name": "prepare", "image": world.image("busybox:1")?, "command": ["sh", "-c", script], "volumeMounts": mounts,
    }]);
    spec["restartPolicy"] = "Never".into();
    let word = json!({ "fileKeyRef": { "volumeName": "work", "path": "env", "key": "WORD" } });
    spec["containers"][0]["env"] = json!([{ "name": "WORD", "valueFrom": word }]);
    create(&kubectl, "prepared", spec)?;
    ready(&kubectl, "pod/bounded pod/prepared")?;
    assert_eq!(
        shell(&kubectl, "bounded", "stat -c %a /work /fast | xargs")?,
        "2777 3777"
    );

    assert_eq!(
        shell(
            &kubectl,
            "prepared",
            "httpd -p 80 -h /work > /dev/null 2>&1; echo $WORD"
        )?,
        "ahoy"
    );
    assert!(
        shell(&kubectl, "bounded", "df -k /fast")?.contains(" 32768 "),
        "it is as large as the pod's memory"
    );
    assert_eq!(
        kubectl
            .run(
                "get events --field-selector=reason=FailedToRetrieveImagePullSecret --output=name"
            )?
            .trim(),
        ""
    );
    kubectl.run(&format!(
        "set image pod/bounded *={}-absent",
        world.image("busybox:1")?
    ))?;
    event(
        &kubectl,
        "bounded",
        "FailedToRetrieveImagePullSecret",
        "(never-made)",
    )?;
    kubectl.run("delete pods --all --wait=false").map(drop)
}
