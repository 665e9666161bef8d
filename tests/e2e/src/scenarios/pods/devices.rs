//! Device plugins and dynamic resource allocation, with the driver of `bin/device-driver.rs` in a
//! pod on node-1.

use keelson_harness::{Kubectl, Result, Scenario, device_driver, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use super::{create, event, idle, phase, shell, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::alone("pods-devices-of-plugins", plugins),
    Scenario::alone("pods-devices-of-claims", claims),
];

const GADGET: &str = "keelson.test/gadget";
pub const RESOURCES: &str = "/apis/resource.k8s.io/v1";

fn plugins(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("device-plugins")?;
    install(world, &kubectl)?;
    gadgets(&kubectl, "3", "3")?;
    let asking = |limits: Value| -> Result<Value> {
        let mut spec = idle(world)?;
        spec["containers"][0]["resources"] = json!({ "limits": limits });
        Ok(spec)
    };
    create(&kubectl, "greedy", asking(json!({ GADGET: 3 }))?)?;
    shows(
        &kubectl,
        "greedy",
        "/status/reason",
        &json!("UnexpectedAdmissionError"),
    )?;
    event(
        &kubectl,
        "greedy",
        "UnexpectedAdmissionError",
        "at most two gadgets",
    )?;

    let mut first = asking(json!({ GADGET: 2, "keelson.test/widget": 1 }))?;
    first["initContainers"] = asking(json!({ GADGET: 1 }))?["containers"].take();
    first["initContainers"][0]["name"] = "init".into();
    first["initContainers"][0]["command"] = json!(["sh", "-c", "echo $GADGETS"]);
    create(&kubectl, "first", first)?;
    phase(&kubectl, "first", "Running")?;
    assert_eq!(kubectl.run("logs first --container=init")?.trim(), "g2");
    assert_eq!(
        shell(
            &kubectl,
            "first",
            "echo $GADGETS $WIDGETS; head -c 3 /dev/GADGETS | wc -c"
        )?,
        "g1,g2 w0\n3"
    );
    assert!(
        kubectl
            .run("logs driver")?
            .contains("PreStartContainer g1,g2")
    );

    // The plugin lists its devices to the new agent, which knows the ones that are taken.
    kill(
        Pid::from_raw(world.cluster.pid_of("nodeagent-node-1")?),
        Signal::SIGKILL,
    )?;
    eventually("the agent is back", || shell(&kubectl, "driver", "true"))?;
    create(&kubectl, "second", asking(json!({ GADGET: 1 }))?)?;
    phase(&kubectl, "second", "Running")?;
    assert_eq!(shell(&kubectl, "second", "echo $GADGETS")?, "g0");
    let mut third = asking(json!({ GADGET: 1 }))?;
    third["nodeName"] = "node-1".into();
    create(&kubectl, "third", third)?;
    event(
        &kubectl,
        "third",
        "UnexpectedAdmissionError",
        "Requested: 1, Available: 0",
    )?;

    // The agent follows the plugin after a panic too.
    world.cluster.panic_every_actor("nodeagent-node-1")?;
    eventually("a device breaks", || {
        shell(&kubectl, "driver", "touch /broken")
    })?;
    gadgets(&kubectl, "3", "2")?;
    let health = "/status/containerStatuses/0/allocatedResourcesStatus/0/resources/1";
    shows(
        &kubectl,
        "first",
        health,
        &json!({ "resourceID": "g2", "health": "Unhealthy" }),
    )?;
    kubectl.run("delete pod driver")?;
    gadgets(&kubectl, "3", "0")?;
    shows(
        &kubectl,
        "first",
        "/status/containerStatuses/0/restartCount",
        &json!(0),
    )?;
    kubectl.run("delete pods --all").map(drop)
}

fn claims(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("device-claims")?;
    install(world, &kubectl)?;
    let post = |path: &str, name: &str, spec: Value| {
        let object = json!({ "metadata": { "name": name }, "spec": spec });
        kubectl
            .api
            .call("POST", &format!("{RESOURCES}/{path}"), Some(&object))
    };
    let selecting = |expression: &str| json!([{ "cel": { "expression": expression } }]);
    let of_size = |size: &str| {
        let selectors = selecting(&format!(
            "device.attributes['dra.keelson.test'].size == '{size}'"
        ));
        json!({ "devices": { "requests": [{ "name": "r", "exactly": { "deviceClassName": "test", "selectors": selectors } }] } })
    };
    let using = |name: &str, field: &str, source: &str, command: &str| {
        let mut spec = idle(world)?;
        spec["restartPolicy"] = "Never".into();
        spec["resourceClaims"] = json!([{ "name": "own", field: source }]);
        spec["containers"][0]["resources"] = json!({ "claims": [{ "name": "own" }] });
        spec["containers"][0]["command"] = json!(["sh", "-c", command]);
        create(&kubectl, name, spec)
    };
    post(
        "deviceclasses",
        "test",
        json!({ "selectors": selecting("device.driver == 'dra.keelson.test'") }),
    )?;
    post(
        "namespaces/device-claims/resourceclaims",
        "shared",
        of_size("small"),
    )?;
    post(
        "namespaces/device-claims/resourceclaimtemplates",
        "large",
        json!({ "spec": of_size("large") }),
    )?;
    using("one", "resourceClaimName", "shared", "sleep 3600")?;
    using("two", "resourceClaimName", "shared", "sleep 3600")?;
    event(
        &kubectl,
        "one",
        "FailedScheduling",
        "cannot allocate all claims",
    )?;
    let devices = ["small", "large"]
        .map(|size| json!({ "name": size, "attributes": { "size": { "string": size } } }));
    let pool = json!({ "name": "node-1", "generation": 1, "resourceSliceCount": 1 });
    let slice = json!({ "driver": "dra.keelson.test", "nodeName": "node-1", "pool": pool, "devices": devices });
    post("resourceslices", "test", slice)?;
    for pod in ["one", "two"] {
        phase(&kubectl, pod, "Running")?;
        assert_eq!(
            shell(&kubectl, pod, "echo $CLAIM; head -c 3 /dev/claimed | wc -c")?,
            "shared\n3"
        );
    }

    for request in [
        "resourceclaim shared",
        "resourceslices",
        "resourceslices --field-selector=spec.nodeName=node-1",
    ] {
        let rejection = kubectl.refused(
            &format!("get {request} --as=system:node:node-2 --as-group=system:nodes"),
            None,
        )?;
        assert!(rejection.contains("Forbidden"), "{rejection}");
    }

    // A pod has ended, and its device goes to the next, only when the driver has it back.
    let health = "/status/containerStatuses/0/allocatedResourcesStatus/0/resources/0/health";
    shows(&kubectl, "one", health, &json!("Healthy"))?;
    shell(&kubectl, "driver", "touch /broken")?;
    shows(&kubectl, "one", health, &json!("Unhealthy"))?;
    using("job", "resourceClaimTemplateName", "large", "echo $CLAIM")?;
    event(
        &kubectl,
        "job",
        "FailedUnprepareDynamicResources",
        "the device is busy",
    )?;
    using("next", "resourceClaimTemplateName", "large", "true")?;
    event(
        &kubectl,
        "next",
        "FailedScheduling",
        "cannot allocate all claims",
    )?;
    shell(&kubectl, "driver", "rm /broken")?;
    phase(&kubectl, "next", "Succeeded")?;
    assert!(kubectl.run("logs job")?.starts_with("job-own-"));

    // A shared claim is unprepared after its last pod, also by an agent that was killed meanwhile.
    kubectl.run("delete pod one")?;
    assert!(
        !kubectl
            .run("logs driver")?
            .contains("NodeUnprepareResources shared")
    );
    let agent = Pid::from_raw(world.cluster.pid_of("nodeagent-node-1")?);
    kill(agent, Signal::SIGSTOP)?;
    let deleted = kubectl.run("delete pod two --force --grace-period=0");
    kill(agent, Signal::SIGKILL)?;
    deleted?;
    eventually(
        "the shared claim is free, and the generated ones are gone",
        || {
            let mut listed = kubectl.api.call(
                "GET",
                &format!("{RESOURCES}/namespaces/device-claims/resourceclaims"),
                None,
            )?;
            let (calls, claims) = (kubectl.run("logs driver")?, listed["items"].take());
            let is_free =
                claims[0]["status"] == json!({}) && claims[0]["metadata"]["finalizers"].is_null();
            match is_free && claims[1].is_null() && calls.contains("NodeUnprepareResources shared")
            {
                true => Ok(()),
                false => Err(format!("{claims}\n{calls}").into()),
            }
        },
    )?;
    kubectl.run("delete pods,resourceclaims --all")?;
    kubectl
        .run("delete deviceclass/test resourceslice/test --ignore-not-found")
        .map(drop)
}

pub fn install(world: &World, kubectl: &Kubectl) -> Result<()> {
    let image = world
        .registry()?
        .push(&device_driver()?, "device-driver", "1")?;
    let paths = [
        "/var/lib/kubelet/device-plugins",
        "/var/lib/kubelet/plugins_registry",
        "/var/run/cdi",
    ];
    let name = |path: &str| {
        path.rsplit(['/', '_'])
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let mounts = paths.map(|path| json!({ "name": name(path), "mountPath": path }));
    let volumes =
        paths.map(|path| json!({ "name": name(path), "hostPath": { "path": path, "type": "DirectoryOrCreate" } }));
    let container = json!({ "name": "driver", "image": image, "volumeMounts": mounts });
    create(
        kubectl,
        "driver",
        json!({ "nodeName": "node-1", "containers": [container], "volumes": volumes }),
    )?;
    phase(kubectl, "driver", "Running")
}

fn gadgets(kubectl: &Kubectl, capacity: &str, allocatable: &str) -> Result<()> {
    eventually(
        &format!("node-1 has {capacity} gadgets, {allocatable} of them allocatable"),
        || {
            let status = kubectl.get("node node-1")?["status"].take();
            let is_shown = status["capacity"][GADGET] == capacity
                && status["allocatable"][GADGET] == allocatable;
            if is_shown {
                Ok(())
            } else {
                Err(format!("{} {}", status["capacity"], status["allocatable"]).into())
            }
        },
    )
}
