//! Images by digest, what each pull policy does, and a pull whose connections break.

use keelson_harness::{
    Brittle, REGISTRY_PASSWORD, REGISTRY_USER, Result, Scenario, busybox, digest, nginx,
};
use serde_json::json;

use super::{create, event, phase, shows};
use crate::scenarios::World;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("pods-pull-resumes", resumed),
    Scenario::beside("pods-images-and-pull-policies", images),
];

fn images(world: &World) -> Result<()> {
    let kubectl = world.namespace("images")?;
    let by_digest = world.image(&format!("busybox@{}", digest(&busybox()?.manifest)))?;
    let spec = |image: &str, policy: &str| {
        json!({
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "nodeName": "node-1",
            "containers": [{ "name": "main", "image": image, "imagePullPolicy": policy, "command": ["true"] }],
        })
    };
    create(&kubectl, "by-digest", spec(&by_digest, "IfNotPresent"))?;
    create(
        &kubectl,
        "always",
        spec(&world.image("busybox:1")?, "Always"),
    )?;
    create(
        &kubectl,
        "never",
        spec(&world.image("busybox:never")?, "Never"),
    )?;
    phase(&kubectl, "by-digest", "Succeeded")?;
    shows(
        &kubectl,
        "by-digest",
        "/status/containerStatuses/0/imageID",
        &json!(by_digest),
    )?;
    phase(&kubectl, "always", "Succeeded")?;
    event(&kubectl, "always", "Pulled", "Successfully pulled image")?;
    create(
        &kubectl,
        "present",
        spec(&world.image("busybox:1")?, "IfNotPresent"),
    )?;
    create(&kubectl, "kept", spec(&world.image("busybox:1")?, "Never"))?;
    phase(&kubectl, "present", "Succeeded")?;
    event(&kubectl, "present", "Pulled", "already present on machine")?;
    phase(&kubectl, "kept", "Succeeded")?;
    shows(
        &kubectl,
        "never",
        "/status/containerStatuses/0/state/waiting/reason",
        &json!("ErrImageNeverPull"),
    )?;
    event(
        &kubectl,
        "never",
        "ErrImageNeverPull",
        "is not present with pull policy of Never",
    )?;
    kubectl.run("delete pods --all").map(drop)
}

/// No connection lasts for the whole layer, so a pull that began anew would never end.
fn resumed(world: &World) -> Result<()> {
    let (kubectl, registry) = (world.namespace("resumed")?, world.registry()?);
    let image = nginx("no node has this layer")?;
    registry.push(&image, "resumed", "1")?;
    let address = format!("{}:5001", world.cluster.gateway()?);
    let _way = Brittle::start(&address, registry.address(), image.layer.len() as u64 / 3)?;
    let login = [
        "--docker-server",
        &address,
        "--docker-username",
        REGISTRY_USER,
        "--docker-password",
        REGISTRY_PASSWORD,
    ];
    kubectl.run_words(
        &[
            &["create", "secret", "docker-registry", "brittle"][..],
            &login,
        ]
        .concat(),
    )?;
    let container = json!({ "name": "main", "image": format!("{address}/resumed:1") });
    create(
        &kubectl,
        "web",
        json!({ "imagePullSecrets": [{ "name": "brittle" }], "containers": [container] }),
    )?;
    phase(&kubectl, "web", "Running")?;
    kubectl.run("delete pod web --now").map(drop)
}
