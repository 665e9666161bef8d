//! Certificates, backups, repairs, full disks and upgrades, on machines that reach no registry.

mod backups;
mod certificates;
mod damaged_store;
mod disks;
pub mod local_backups;
mod pushed_images;
pub mod upgrades;

use keelson_harness::{Machine, Result, Scenario, busybox, eventually, run};
use serde_json::{Value, json};

use super::World;

pub const SCENARIOS: [Scenario<World>; 13] = [
    Scenario::apart("ops-certificates", certificates::renewed_and_of_another_ca),
    Scenario::apart("ops-backups", backups::restored_on_a_bare_machine),
    Scenario::apart("ops-local-backups", local_backups::taken_shown_and_restored),
    Scenario::apart("ops-backups-on-a-bad-disk", local_backups::on_a_bad_disk),
    Scenario::apart("ops-damaged-store", damaged_store::on_the_only_server),
    Scenario::apart("ops-repaired-store", damaged_store::among_three_servers),
    Scenario::apart("ops-full-disk", disks::full_and_free_again),
    Scenario::apart("ops-node-out-of-space", disks::out_of_space),
    Scenario::apart("ops-node-out-of-inodes", disks::out_of_inodes).slow(),
    Scenario::apart("ops-own-disks", disks::emptied_by_a_purge),
    Scenario::apart("ops-linked-disk", disks::volumes_outlive_a_purge),
    Scenario::apart("ops-pushed-images", pushed_images::run_everywhere).slow(),
    Scenario::apart(
        "ops-upgrades",
        upgrades::from_the_oldest_data_forth_and_back,
    ),
];

pub const IMAGE: &str = "offline:1";
const POD: &str = "/api/v1/namespaces/default/pods/steady";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// The value of a Secret, in base64 as it is stored.
pub const MARKED: &str = "cGxhaW4td29yZHMtb2YtYS1zZWNyZXQh";

/// Asks the machine's own API server.
pub fn call(machine: &Machine, method: &str, path: &str, body: Option<Value>) -> Result<Value> {
    machine.within(|| {
        machine
            .cluster
            .kubectl()?
            .api
            .call(method, path, body.as_ref())
    })
}

pub fn create_marked_secret(server: &Machine, name: &str) -> Result<Value> {
    call(
        server,
        "POST",
        SECRETS,
        Some(json!({ "metadata": { "name": name }, "data": { "password": MARKED } })),
    )
}

/// Whether any file of the machine's store has these words in it.
pub fn store_holds(machine: &Machine, words: &str) -> Result<bool> {
    Ok(run(
        "grep",
        &[
            "-rqaF",
            "-e",
            words,
            &path(machine, "var/lib/keelson/store"),
        ],
        None,
    )?
    .succeeded())
}

pub fn path(machine: &Machine, below: &str) -> String {
    machine.cluster.root().join(below).display().to_string()
}

#[track_caller]
pub fn assert_refused(outcome: Result<String>, words: &str) {
    assert!(
        outcome
            .as_ref()
            .is_err_and(|error| error.to_string().contains(words)),
        "not {words:?}: {outcome:?}"
    );
}

pub fn load_image(machine: &Machine) -> Result<()> {
    let file = path(machine, "image.tar");
    std::fs::write(&file, busybox()?.as_docker_saves_it(IMAGE)?)?;
    assert!(
        machine
            .keelson("images", &["load", &file])?
            .contains("docker.io/library/offline:1")
    );
    Ok(())
}

/// Returns its container.
fn start_pod(server: &Machine, node: &str) -> Result<Value> {
    let command = ["sh", "-c", "trap exit TERM; sleep 1d & wait"];
    let containers =
        json!([{ "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": command }]);
    let pod = json!({ "metadata": { "name": "steady" }, "spec": { "nodeName": node, "containers": containers } });
    eventually("the pod is taken", || {
        call(server, "GET", POD, None).or_else(|_| {
            call(
                server,
                "POST",
                "/api/v1/namespaces/default/pods",
                Some(pod.clone()),
            )
        })
    })?;
    container_after(server, &Value::Null)
}

/// The id of the pod's container, once another than `before` runs.
fn container_after(server: &Machine, before: &Value) -> Result<Value> {
    eventually("the pod runs", || {
        let pod = call(server, "GET", POD, None)?;
        let status = &pod["status"]["containerStatuses"][0];
        let runs = status["state"]["running"].is_object() && status["containerID"] != *before;
        if runs {
            Ok(status["containerID"].clone())
        } else {
            Err(pod["status"].to_string().into())
        }
    })
}

fn pids(machine: &Machine) -> Result<Vec<i32>> {
    machine
        .cluster
        .processes()?
        .iter()
        .map(|name| machine.cluster.pid_of(name))
        .collect()
}
