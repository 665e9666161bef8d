//! Local volumes move between machines, under their pods.

use keelson_harness::{Machine, Result, eventually};
use keelson_volumes::Volume;
use keelson_volumes::moves::State;
use serde_json::{Value, json};

use super::super::operations::call;
use super::backups::{
    add_hooks, assert_fails, assert_says, begin_backup, counting_pod, create_claim_on, directory,
    in_safe, keelson,
};
use super::{Site, get, in_pod, prepare, start};

/// The pod's last words, which only the last pass of a move can carry.
pub(super) const FIRST: &str = "trap 'wc -c </log/count >/data/last; exit' TERM; echo $(cat /data/last) $(cat /log/count | wc -c) >/found";

/// Runs the pod as `db-0`, under a controller that replaces it.
pub(super) fn create_stateful_set(server: &Machine, pod: &Value) -> Result<()> {
    let labels = json!({ "app": "db" });
    let template = json!({ "metadata": { "labels": labels }, "spec": pod["spec"] });
    let set = json!({ "metadata": { "name": "db" }, "spec": { "selector": { "matchLabels": labels }, "template": template } });
    call(
        server,
        "POST",
        "/apis/apps/v1/namespaces/default/statefulsets",
        Some(set),
    )
    .map(drop)
}

/// Returns the volume of the claim `db`.
pub(super) fn volume(server: &Machine) -> Result<Value> {
    let name = get(server, "persistentvolumeclaims/db")?["spec"]["volumeName"].take();
    call(
        server,
        "GET",
        &format!(
            "/api/v1/persistentvolumes/{}",
            name.as_str().ok_or("the claim is not bound")?
        ),
        None,
    )
}

/// Waits until the machine has no file of any volume, except in retired copies.
pub(super) fn wait_until_empty(machine: &Machine) -> Result<()> {
    let line = format!(
        "! find {}/var/lib/keelson/nodes/*/agent/volumes -name .retired -prune -o -type f ! -name pool.xfs ! -name .balloon -print | grep -m1 .",
        machine.cluster.root().display()
    );
    eventually("the other copy is removed", || machine.shell(&line)).map(drop)
}

/// A server and a worker. A pod on the worker counts in two volumes.
struct Pair {
    server: Machine,
    worker: Machine,
    site: Site,
}

impl Pair {
    fn start() -> Result<Pair> {
        let site = Site::new()?;
        let (server, worker) = (site.fleet.machine("server")?, site.fleet.machine("worker")?);
        start(&server, "up")?;
        start(&worker, &server.invitation("worker")?)?;
        prepare(&server)?;
        ["db", "log"]
            .iter()
            .try_for_each(|claim| create_claim_on(&server, claim, "worker"))?;
        let mut pod = counting_pod(&site.push("1")?, FIRST);
        pod["spec"]["terminationGracePeriodSeconds"] = 300.into();
        create_stateful_set(&server, &pod)?;
        eventually("the pod counts", || {
            in_pod(&server, "db-0", "test -s /log/count")
        })?;
        Ok(Pair {
            server,
            worker,
            site,
        })
    }

    fn keelson(&self, words: &str) -> Result<String> {
        keelson(&self.site, &self.server, words)
    }

    /// Waits until the pod runs on the node, and checks that it has found all that its predecessor
    /// wrote.
    fn assert_continues_on(&self, node: &str) -> Result<()> {
        let found = eventually(&format!("the pod runs on {node}"), || {
            let pod = get(&self.server, "pods/db-0")?;
            if pod["spec"]["nodeName"] == node {
                in_pod(&self.server, "db-0", "grep . /found")
            } else {
                Err(pod["status"].to_string().into())
            }
        })?;
        assert!(
            found
                .split_once(' ')
                .is_some_and(|(last, count)| last == count),
            "{found}"
        );
        Ok(())
    }

    fn wait_until_all(&self, holds: fn(&State) -> bool) -> Result<()> {
        eventually("the moves of both volumes get on", || {
            let volumes = call(&self.server, "GET", "/api/v1/persistentvolumes", None)?;
            let states = [0, 1].map(|index| Volume::of_value(&volumes["items"][index]).moves);
            if states.iter().all(holds) {
                Ok(())
            } else {
                Err(format!("{states:?}").into())
            }
        })
    }
}

pub fn with_their_pod() -> Result<()> {
    let pair = Pair::start()?;
    let before = volume(&pair.server)?;
    assert_fails(
        pair.keelson("volume move db --to=nowhere"),
        "there is no node nowhere",
    );
    assert_says(
        &pair.keelson("volume move default/db")?,
        "volume default/log: moved to node-1",
    );
    pair.assert_continues_on("node-1")?;
    assert_eq!(
        volume(&pair.server)?["spec"]["claimRef"],
        before["spec"]["claimRef"]
    );
    let (name, back) = (
        before["metadata"]["name"].as_str().unwrap_or_default(),
        json!({ "spec": before["spec"] }),
    );
    assert_fails(
        pair.server
            .kubectl(&format!("patch pv {name} --type=merge --patch={back}")),
        "immutable",
    );
    wait_until_empty(&pair.worker)
}

pub fn in_drains() -> Result<()> {
    let pair = Pair::start()?;
    let kubectl = |words: &str| pair.server.kubectl(words);
    let pod = || get(&pair.server, "pods/db-0").map(|pod| pod["metadata"]["uid"].clone());
    assert_fails(pair.keelson("plan drain worker"), "node affinity");
    assert_says(
        &pair.keelson("plan drain worker --surge")?,
        "moves to the node that takes its pod",
    );

    // A budget holds the move up. A cancellation, or a drain of the target, leaves all as it was.
    let first = pod()?;
    kubectl("create poddisruptionbudget db --selector=app=db --min-available=1")?;
    for interruption in ["volume move log --cancel", "node drain node-1"] {
        kubectl("annotate pv --all --overwrite keelson.dev/move-to=node-1")?;
        pair.wait_until_all(State::awaits_eviction)?;
        pair.keelson(interruption)?;
        pair.wait_until_all(|state| state.failure.is_some())?;
    }
    kubectl("uncordon node-1")?;
    wait_until_empty(&pair.server)?;
    assert_eq!(pod()?, first);
    kubectl("delete poddisruptionbudget db")?;

    pair.keelson("node drain worker --keep-volumes")?;
    kubectl("uncordon worker")?;
    pair.assert_continues_on("worker")?;
    pair.keelson("node drain worker")?;
    pair.assert_continues_on("node-1")?;
    assert_says(
        &pair.keelson("node drain node-1")?,
        "the volume of default/db stays",
    );
    kubectl("uncordon node-1 worker")?;
    pair.assert_continues_on("node-1")?;

    kubectl("annotate pv --all keelson.dev/move-failure-")?;
    kubectl("annotate node node-1 keelson.dev/move-on-drain=true")?;
    kubectl("drain node-1")?;
    pair.assert_continues_on("worker")?;
    kubectl("uncordon node-1")?;

    assert_fails(pair.keelson("node remove worker"), "--move-volumes");
    pair.keelson("node remove worker --move-volumes")?;
    pair.assert_continues_on("node-1")
}

/// The backup has the objects and the data from before the move. Neither may take the place of the
/// newer data.
pub fn outlast_a_restore() -> Result<()> {
    let pair = Pair::start()?;
    let earlier = directory(&pair.server, "db")?;
    pair.server.shell(&in_safe(&pair.site, "mkdir $SAFE"))?;
    pair.keelson("backup $SAFE/before --volumes --max-pause=5m --unencrypted")?;
    pair.keelson("volume move db")?;
    pair.assert_continues_on("node-1")?;
    in_pod(&pair.server, "db-0", "echo newer >/data/mark")?;
    pair.keelson("down")?;
    pair.keelson("restore $SAFE/before --replace")?;
    pair.assert_continues_on("node-1")?;
    assert_eq!(in_pod(&pair.server, "db-0", "cat /data/mark")?, "newer");
    pair.worker.shell(&format!("test ! -e {earlier}")).map(drop)
}

/// A hook holds the backup up until the move has stopped the pod.
pub fn are_followed_by_a_backup() -> Result<()> {
    let pair = Pair::start()?;
    let hook = json!({
        "pre.hook.backup.keelson.dev/command": r#"["sh", "-c", "touch /data/hooked; sleep 600"]"#,
        "pre.hook.backup.keelson.dev/timeout": "10m",
    });
    pair.keelson("backup $SAFE/before --volumes --max-pause=5m --unencrypted")?;
    add_hooks(&pair.server, "db-0", hook)?;
    let backup = begin_backup(&pair.site, &pair.server, "--max-pause=5m")?;
    eventually("the hook runs", || {
        in_pod(&pair.server, "db-0", "test -e /data/hooked")
    })?;
    pair.keelson("volume move db")?;
    let said = backup.until("aved")?;
    assert!(
        said.contains("default/db on node-1") && !said.contains("partial"),
        "{said}"
    );
    // The record has moved with the data.
    let said = pair.keelson("restore $SAFE/before --volumes")?;
    assert!(!said.contains("Warning"), "{said}");
    Ok(())
}
