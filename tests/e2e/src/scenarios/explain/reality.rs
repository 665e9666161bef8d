//! Plan against reality: a random cluster, a plan, the same done with kubectl's requests, and a
//! comparison of where both end.
//!
//! The test plays the nodes. All pods have one size and each workload its own priority, so that the
//! end does not depend on the order of events or on the scheduler's dice, which no plan could
//! foresee. A seed's last digit chooses the action, and from 5 on the cluster has a Job and a
//! DaemonSet too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keelson_harness::{Kubectl, Result, eventually};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::{World, items, keelson, report};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
/// Rounds for which the real cluster has to stay as foreseen. It may pass through that state on its
/// way.
const STEADY_ROUNDS: usize = 4;
const ROUND: Duration = Duration::from_millis(200);

/// The numbers of running pods and of pods without a node, keyed by workload.
type State = BTreeMap<String, (i64, i64)>;

struct Stage {
    kubectl: Kubectl,
    namespace: String,
    nodes: Vec<String>,
    /// It sends no heartbeats and confirms nothing.
    lost: Option<String>,
    draining: Option<String>,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn workload(random: &mut StdRng, namespace: &str, rank: usize, replicas: usize) -> Value {
    let (name, is_first) = (format!("w{rank}"), rank == 0);
    let labels = json!({ "app": name });
    let lost = json!({ "key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0 });
    let mut pod = json!({
        "priorityClassName": format!("rank-{rank}"), "nodeSelector": { "played": namespace }, "tolerations": [lost],
        "containers": [{ "name": "c", "image": "none:1", "resources": { "requests": { "cpu": "1" } } }],
    });
    if is_first && random.random_bool(0.5) {
        let term = json!({ "topologyKey": "kubernetes.io/hostname", "labelSelector": { "matchLabels": labels } });
        pod["affinity"] = json!({ "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } });
    }
    let mut spec = json!({ "replicas": replicas, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } });
    let kind = ["Deployment", "Deployment", "StatefulSet", "ReplicaSet"][random.random_range(0..4)];
    match kind {
        "StatefulSet" if !is_first => spec["podManagementPolicy"] = "Parallel".into(),
        "Deployment" => {
            spec["strategy"] = json!({ "rollingUpdate": { "maxSurge": 1, "maxUnavailable": random.random_range(0..2) } })
        }
        _ => {}
    }
    json!({ "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": name }, "spec": spec })
}

/// The Job `w3`, below all other workloads, and the DaemonSet `w4`, above them.
fn job_and_daemon_set(random: &mut StdRng, namespace: &str) -> [Value; 2] {
    let [mut job, mut set] = [3, 4].map(|rank| workload(random, namespace, rank, 0));
    (job["apiVersion"], job["kind"], set["kind"]) =
        ("batch/v1".into(), "Job".into(), "DaemonSet".into());
    set["spec"] =
        json!({ "selector": set["spec"]["selector"], "template": set["spec"]["template"] });
    if random.random_bool(0.5) {
        set["spec"]["updateStrategy"] =
            json!({ "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } });
    }
    // Each failure doubles the time before a pod is replaced, so there are few.
    job["spec"] =
        json!({ "parallelism": 2, "backoffLimit": 0, "template": job["spec"]["template"] });
    job["spec"]["template"]["spec"]["restartPolicy"] = "Never".into();
    let disrupted =
        json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget" }] });
    match random.random_range(0..3) {
        0 => job["spec"]["backoffLimit"] = 100.into(),
        1 => job["spec"]["podFailurePolicy"] = json!({ "rules": [disrupted] }),
        _ => {}
    }
    [job, set]
}

impl Stage {
    fn call(&self, method: &str, path: &str, body: Value) -> Result<Value> {
        self.kubectl.api.call(method, path, Some(&body))
    }

    fn apply(&self, objects: &[Value]) -> Result<()> {
        self.kubectl
            .feed("apply --validate=false --filename=-", &list(objects))
            .map(drop)
    }

    fn add_node(&self, name: &str, cpus: usize) -> Result<()> {
        let room = json!({ "cpu": cpus.to_string(), "memory": "8Gi", "pods": "110" });
        let status = json!({ "capacity": room, "allocatable": room, "conditions": [{ "type": "Ready", "status": "True" }] });
        let metadata = json!({ "name": name, "labels": { "played": self.namespace, "kubernetes.io/hostname": name } });
        self.call(
            "POST",
            "/api/v1/nodes",
            json!({ "metadata": metadata, "status": status }),
        )?;
        self.call(
            "POST",
            LEASES,
            json!({ "metadata": { "name": name }, "spec": { "holderIdentity": name } }),
        )
        .map(drop)
    }

    /// One round of all agents, and of `kubectl drain`. Returns the state, and the UIDs of the pods
    /// that are not leaving.
    fn play(&self) -> Result<(State, BTreeSet<String>)> {
        for node in self
            .nodes
            .iter()
            .filter(|node| self.lost.as_ref() != Some(node))
        {
            self.call(
                "PATCH",
                &format!("{LEASES}/{node}"),
                json!({ "spec": { "renewTime": format!("{:.6}", jiff::Timestamp::now()) } }),
            )?;
        }
        let (mut state, mut uids, mut is_quiet) = (State::new(), BTreeSet::new(), true);
        for pod in items(&self.kubectl.get("pods")?, "items") {
            let (name, node) = (
                text(&pod["metadata"]["name"]),
                text(&pod["spec"]["nodeName"]),
            );
            let path = format!("/api/v1/namespaces/{}/pods/{name}", self.namespace);
            let is_on = |chosen: &Option<String>| chosen.as_deref() == Some(node);
            if pod["metadata"]["deletionTimestamp"].is_string() {
                if !is_on(&self.lost) {
                    self.call(
                        "PATCH",
                        &format!("{path}/status"),
                        json!({ "status": { "phase": "Failed" } }),
                    )?;
                    self.call(
                        "DELETE",
                        &path,
                        json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": pod["metadata"]["uid"] } }),
                    )?;
                    is_quiet = false;
                }
                continue;
            }
            if !node.is_empty() && pod["status"]["phase"] != "Running" {
                let status = json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z" }] });
                self.call(
                    "PATCH",
                    &format!("{path}/status"),
                    json!({ "status": status }),
                )?;
                is_quiet = false;
            }
            if is_on(&self.draining) && pod["metadata"]["ownerReferences"][0]["kind"] != "DaemonSet"
            {
                let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
                is_quiet &= self
                    .call("POST", &format!("{path}/eviction"), eviction)
                    .is_err();
            }
            let counts = state
                .entry(text(&pod["metadata"]["labels"]["app"]).to_owned())
                .or_default();
            *if node.is_empty() {
                &mut counts.1
            } else {
                &mut counts.0
            } += 1;
            uids.insert(format!("{name} {}", text(&pod["metadata"]["uid"])));
        }
        std::thread::sleep(ROUND);
        if is_quiet {
            Ok((state, uids))
        } else {
            Err("pods come and go".into())
        }
    }

    fn reach(
        &self,
        what: &str,
        wanted: &State,
        check: impl Fn(&BTreeSet<String>) -> bool,
    ) -> Result<BTreeSet<String>> {
        eventually(what, || {
            let mut pods = BTreeSet::new();
            for _ in 0..STEADY_ROUNDS {
                let state;
                (state, pods) = self.play()?;
                if state != *wanted || !check(&pods) {
                    return Err(format!("{state:?} instead of {wanted:?}, with {pods:?}").into());
                }
            }
            Ok(pods)
        })
    }
}

fn list(objects: &[Value]) -> String {
    json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string()
}

/// Each pod that a workload is short of afterwards is reported, unless a quota or the Job's failure
/// explains it.
fn assert_losses_are_named(plan: &Value, after: &State, before: &State) {
    for (name, (running, pending)) in after {
        let count = |types: &[&str], field: &str| {
            let is_meant =
                |it: &&Value| types.contains(&text(&it["type"])) && it[field]["name"] == **name;
            items(plan, "effects").iter().filter(is_meant).count() as i64
        };
        if count(&["QuotaBlocks", "JobFails"], "object") == 0 {
            assert_eq!(
                running + pending + count(&["NotReplaced"], "workload"),
                before[name].0,
                "{name}: {plan:#}"
            );
        }
    }
}

pub fn run(world: &World, seed: u64) -> Result<()> {
    let (random, namespace) = (&mut StdRng::seed_from_u64(seed), format!("plan-{seed}"));
    let nodes: Vec<String> = (0..random.random_range(3..6))
        .map(|number| format!("played-{seed}-{number}"))
        .collect();
    let mut stage = Stage {
        kubectl: world.namespace(&namespace)?,
        namespace: namespace.clone(),
        nodes: nodes.clone(),
        lost: None,
        draining: None,
    };
    let sizes: Vec<usize> = nodes.iter().map(|_| random.random_range(2..5)).collect();
    let (has_job, mut state) = (seed / 5 % 2 == 1, State::new());
    for (number, (node, cpus)) in nodes.iter().zip(&sizes).enumerate() {
        stage.add_node(
            node,
            cpus + if has_job {
                1 + usize::from(number < 2)
            } else {
                0
            },
        )?;
    }
    let all = sizes.iter().sum::<usize>() - random.random_range(0..3usize);
    let first = random.random_range(2..=nodes.len()).min(all - 2);
    let second = random.random_range(1..all - first);
    let replicas = [first, second, all - first - second];
    let mut workloads: Vec<Value> = replicas
        .iter()
        .enumerate()
        .map(|(rank, replicas)| workload(random, &namespace, rank, *replicas))
        .collect();
    let class = |rank: usize| json!({ "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": { "name": format!("rank-{rank}") }, "value": ([30, 20, 10, 0, 40][rank]) });
    let budget = json!({ "minAvailable": first - random.random_range(0..2usize), "selector": { "matchLabels": { "app": "w0" } } });
    let budget = json!({ "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": { "name": "w0" }, "spec": budget });
    let quota = json!({ "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": "team" }, "spec": { "hard": { "pods": (all + 2 + if has_job { nodes.len() + 2 } else { 0 }).to_string() } } });
    stage.apply(&Vec::from_iter((0..5).map(class).chain([budget, quota])))?;
    let mut start = |workloads: &[Value], replicas: &[usize]| {
        stage.apply(workloads)?;
        let names = workloads
            .iter()
            .map(|workload| text(&workload["metadata"]["name"]).to_owned());
        state.extend(names.zip(replicas.iter().map(|replicas| (*replicas as i64, 0))));
        stage.reach("all pods run", &state, |_| true)
    };
    let (before, node, chosen);
    if has_job {
        // The workloads start in the order of their priorities, so that the Job begins without a
        // failure.
        let [job, set] = job_and_daemon_set(random, &namespace);
        start(std::slice::from_ref(&set), &[nodes.len()])?;
        start(&workloads, &replicas)?;
        before = start(std::slice::from_ref(&job), &[2])?;
        node = text(&stage.kubectl.get("pods --selector=app=w3")?["items"][0]["spec"]["nodeName"])
            .to_owned();
        workloads.extend([job, set]);
        chosen = &mut workloads[3 + (seed / 10 % 2) as usize];
    } else {
        before = start(&workloads, &replicas)?;
        node = nodes[random.random_range(0..nodes.len())].clone();
        chosen = &mut workloads[random.random_range(0..3)];
    }
    let object = format!(
        "{}/{}",
        text(&chosen["kind"]),
        text(&chosen["metadata"]["name"])
    );
    let (words, input) = match seed % 5 {
        0 => (format!("drain {node}"), None),
        1 => {
            match text(&chosen["kind"]) {
                "Job" => chosen["spec"]["parallelism"] = json!(random.random_range(0..6)),
                "DaemonSet" => {
                    chosen["spec"]["template"]["spec"]["nodeSelector"]["kubernetes.io/hostname"] =
                        json!(node)
                }
                _ => chosen["spec"]["replicas"] = json!(random.random_range(1..10)),
            }
            (
                "apply -f -".to_owned(),
                Some(list(std::slice::from_ref(chosen))),
            )
        }
        2 => {
            match text(&chosen["kind"]) {
                "Job" => chosen["spec"]["suspend"] = true.into(),
                _ => chosen["spec"]["template"]["spec"]["containers"][0]["image"] = "none:2".into(),
            }
            (
                "apply -f -".to_owned(),
                Some(list(std::slice::from_ref(chosen))),
            )
        }
        3 => (format!("delete {object}"), None),
        _ => (format!("lose {node}"), None),
    };
    let question = format!("plan {words} -n {namespace}");
    let (plan, shown) = (
        report(world, &question, input.as_deref())?,
        keelson(world, &question, input.as_deref())?,
    );
    assert_eq!(shown.succeeded(), plan["stuck"] == false);
    assert_eq!(stage.play()?.1, before, "a plan changes nothing");
    let (mut ending, workloads_before) = (BTreeSet::new(), state.clone());
    for effect in items(&plan, "effects")
        .iter()
        .filter(|effect| effect["object"]["namespace"] == *namespace)
    {
        let Some(counts) = state.get_mut(text(&effect["workload"]["name"])) else {
            continue;
        };
        match text(&effect["type"]) {
            "PodEnds" | "PodPreempted" => counts.0 -= 1,
            "PodStarts" => counts.0 += 1,
            "NoRoom" => counts.1 += 1,
            _ => {}
        }
        ending.extend((effect["type"] == "PodEnds").then(|| text(&effect["object"]["name"])));
    }
    if seed % 5 == 4 {
        assert_losses_are_named(&plan, &state, &workloads_before);
    }
    state.retain(|_, counts| *counts != (0, 0));

    match seed % 5 {
        0 => {
            stage.draining = stage
                .kubectl
                .run(&format!("cordon {node}"))
                .map(|_| Some(node.clone()))?
        }
        1 | 2 => stage.apply(std::slice::from_ref(chosen))?,
        3 => drop(stage.kubectl.run(&format!("delete {object}"))?),
        _ => stage.lost = Some(node.clone()),
    }
    // Among equal pods, which one goes is partly chance. How many go is not.
    let have_ended = |now: &BTreeSet<String>| before.difference(now).count() >= ending.len();
    stage.reach(
        &format!("seed {seed}: keelson {question}\n{}", shown.stdout),
        &state,
        have_ended,
    )?;
    println!("seed {seed}: keelson {question}\n{}", shown.stdout);
    let conditions = stage
        .kubectl
        .run("get jobs --output=jsonpath={.items[*].status.conditions[*].type}")?;
    let fails = items(&plan, "effects")
        .iter()
        .any(|effect| effect["type"] == "JobFails");
    assert_eq!(
        conditions.contains("FailureTarget"),
        fails,
        "seed {seed}: {conditions}"
    );

    stage.call(
        "DELETE",
        &format!("/api/v1/namespaces/{namespace}"),
        json!({}),
    )?;
    stage.call(
        "DELETE",
        &format!("/api/v1/namespaces/{namespace}/pods"),
        json!({ "gracePeriodSeconds": 0 }),
    )?;
    nodes.iter().try_for_each(|node| {
        stage
            .call("DELETE", &format!("/api/v1/nodes/{node}"), json!({}))
            .map(drop)
    })
}
