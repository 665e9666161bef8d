//! A StatefulSet's pod with fast failover and no volume. Whether it runs is asked of the pod
//! itself, and not of the API.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use keelson_harness::{Machine, Result, eventually};
use keelson_objects::fencing::{CONDITION, FENCE, REQUEST};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::super::backups::keelson;
use super::super::{Site, get, prepare, start, warnings};
use super::{NODES, cut_off, home, reconnect, require};
use crate::scenarios::operations::call;

const PORT: u16 = 8080;

struct Trio {
    servers: [Machine; 2],
    witness: Machine,
    site: Site,
}

impl Trio {
    /// Starts the pod before the witness joins, so that it is first warned and then bound while it
    /// runs.
    fn start() -> Result<(Trio, Value)> {
        let site = Site::new()?;
        let (alpha, beta) = (site.fleet.machine("alpha")?, site.fleet.machine("beta")?);
        start(&alpha, "up")?;
        start(&beta, &alpha.invitation("server")?)?;
        prepare(&alpha)?;
        let template = template("web", &site.push("web")?);
        let spec = json!({ "selector": { "matchLabels": { "app": "web" } }, "template": template });
        let set = json!({ "metadata": { "name": "web" }, "spec": spec });
        call(
            &alpha,
            "POST",
            "/apis/apps/v1/namespaces/default/statefulsets",
            Some(set),
        )?;
        let unfenced = running(&alpha, "False", |_| true)?;
        await_warning(&alpha, "NoFastFailover", "three voters")?;
        let witness = site.fleet.machine("gamma")?;
        witness.join_as_witness(&alpha)?;
        let pod = running(&alpha, "True", |_| true)?;
        assert_eq!(container(&pod), container(&unfenced));
        Ok((
            Trio {
                servers: [alpha, beta],
                witness,
                site,
            },
            pod,
        ))
    }

    /// Returns the server that has the pod, and the other.
    fn sides(&self, pod: &Value) -> Result<[&Machine; 2]> {
        home(pod).map(|home| [&self.servers[home], &self.servers[1 - home]])
    }
}

fn template(app: &str, image: &str) -> Value {
    json!({
        "metadata": { "labels": { "app": app }, "annotations": { REQUEST: "true" } },
        "spec": {
            "terminationGracePeriodSeconds": 1,
            "imagePullSecrets": [{ "name": "pull" }],
            "containers": [{ "name": "main", "image": image, "command": ["httpd", "-f", "-p", PORT.to_string()] }],
        },
    })
}

fn container(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]["containerID"]
}

fn connect(from: &Machine, pod: &Value) -> Result<()> {
    let address = SocketAddr::new(
        pod["status"]["podIP"]
            .as_str()
            .ok_or("the pod has no address")?
            .parse()?,
        PORT,
    );
    from.within(|| Ok(TcpStream::connect_timeout(&address, Duration::from_secs(5)).map(drop)?))
}

/// Waits until the pod responds and has a condition with this status.
fn running(server: &Machine, status: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually("the pod runs", || {
        let pod = get(server, "pods/web-0")?;
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        let has_condition = conditions.any(|it| it["type"] == CONDITION && it["status"] == status);
        require(
            has_condition && container(&pod).is_string() && is_wanted(&pod),
            &pod["status"],
        )?;
        connect(server, &pod).map(|()| pod)
    })
}

fn await_warning(server: &Machine, reason: &str, text: &str) -> Result<()> {
    eventually(&format!("there is a warning {reason}"), || {
        let all = warnings(server)?;
        require(
            all.iter()
                .any(|it| it.starts_with(reason) && it.contains(text)),
            all.join("\n"),
        )
    })
}

fn await_replacement(server: &Machine, old: &Value) -> Result<()> {
    eventually("the pod is replaced", || {
        require(
            get(server, "pods/web-0")?["metadata"]["uid"] != old["metadata"]["uid"],
            "it is the old one",
        )
    })
}

fn await_unfenced(server: &Machine) -> Result<()> {
    eventually("no node is fenced", || {
        let nodes = server.kubectl("get nodes -o jsonpath={..taints}{..annotations}")?;
        require(!nodes.contains(FENCE), nodes)?;
        server
            .shell("! nft list tables | grep keelson-fenced")
            .map(drop)
    })
}

/// Returns the process ID of the machine's guard.
fn guard(machine: &Machine) -> Result<String> {
    let listed =
        machine.shell("find /sys/fs/cgroup -path '*/fencing-guard/cgroup.procs' -exec cat {} +")?;
    Ok(listed.lines().next().ok_or("no guard runs")?.to_owned())
}

/// Waits until the lease that the machine has now would have expired, had it not been renewed.
fn outlast_lease(machine: &Machine) -> Result<()> {
    let line = format!(
        "find {}/run -path '*/fencing/*/report.json' -exec cat {{}} +",
        machine.cluster.root().display()
    );
    let seconds = |pointer| -> Result<u64> {
        let report: Value = serde_json::from_str(&machine.shell(&line)?)?;
        Ok(report
            .pointer(pointer)
            .and_then(Value::as_u64)
            .ok_or("the report has no such time")?)
    };
    let end = eventually("the guard reports", || seconds("/lease/until/secs"))?;
    eventually("a whole lease has passed", || {
        require(seconds("/at/secs")? > end + 5, "not yet")
    })
}

pub fn stops_a_pod_before_it_is_replaced() -> Result<()> {
    let (trio, old) = Trio::start()?;
    let [victim, survivor] = trio.sides(&old)?;
    guard(survivor).expect_err("a node without such pods needs no guard");
    victim.suspend("nodeagent")?;
    cut_off(victim, true)?;
    await_replacement(survivor, &old)?;
    connect(victim, &old).expect_err("the guard has killed the pod, although the agent hangs");
    assert_ne!(home(&running(survivor, "True", |_| true)?)?, home(&old)?);
    await_warning(survivor, "Fenced", "lease")?;
    reconnect(victim)?;
    victim.resume()?;
    await_unfenced(survivor)?;
    eventually("the guard has ended", || {
        require(guard(victim).is_err(), "it runs")
    })
}

/// With the guard and the agent stopped, the pod outlives its lease as it does in a VM that was
/// paused.
pub fn refuses_a_pod_that_outlives_its_lease() -> Result<()> {
    let (trio, old) = Trio::start()?;
    let [victim, survivor] = trio.sides(&old)?;
    for node in NODES {
        eventually(
            "`plan lose` counts the witness, and knows of the lease",
            || {
                let said = keelson(&trio.site, survivor, &format!("plan lose {node}"));
                let said = said.unwrap_or_else(|error| error.to_string());
                let is_wrong = said.contains("the API stops") || said.contains("cannot ask");
                require(
                    !is_wrong && said.contains("lease has expired") == (node == NODES[home(&old)?]),
                    said,
                )
            },
        )?;
    }
    let mut template = template(
        "job",
        old["spec"]["containers"][0]["image"]
            .as_str()
            .ok_or("it has an image")?,
    );
    template["spec"]["restartPolicy"] = "Never".into();
    template["spec"]["nodeName"] = NODES[home(&old)?].into();
    let job = json!({ "metadata": { "name": "job" }, "spec": { "backoffLimit": 0, "template": template } });
    call(
        survivor,
        "POST",
        "/apis/batch/v1/namespaces/default/jobs",
        Some(job),
    )?;
    eventually("the Job runs", || {
        survivor.kubectl("wait pod -l app=job --for=condition=Ready")
    })?;
    connect(survivor, &old)?;

    victim.suspend("nodeagent")?;
    victim.shell(&format!("kill -STOP {}", guard(victim)?))?;
    await_replacement(survivor, &old)?;
    eventually("the old pod is refused", || {
        require(
            connect(survivor, &old).is_err_and(|error| error.to_string().contains("refused")),
            "it is not",
        )
    })?;
    connect(victim, &old)?;
    eventually("the Job has counted its pod", || {
        survivor.kubectl("wait job/job --for=condition=Failed")
    })?;
    victim.resume()?;
    await_unfenced(survivor)?;
    connect(victim, &old).expect_err("the fence is lifted only when the pod is gone");
    Ok(())
}

pub fn stops_pods_only_without_a_majority() -> Result<()> {
    let (trio, pod) = Trio::start()?;
    let [own, other] = trio.sides(&pod)?;
    let assert_untouched = |status| -> Result<()> {
        assert_eq!(container(&running(own, status, |_| true)?), container(&pod));
        Ok(())
    };
    for signal in ["KILL", "STOP"] {
        let old = eventually("a guard runs", || guard(own))?;
        own.shell(&format!("kill -{signal} {old}"))?;
        eventually("the guard is replaced", || {
            require(guard(own)? != old, "it is the old one")
        })?;
    }
    for server in [own, other] {
        for process in [
            "raftstore",
            "apiserver",
            "controllers",
            "nodeagent",
            "containerd",
        ] {
            server.signal(process, Signal::SIGKILL)?;
        }
        eventually("the server is back", || server.keelson("status", &[]))?;
    }
    let successor = trio.site.fleet.machine("delta")?;
    successor.join_as_witness(own)?;
    own.keelson("node", &["remove", &trio.witness.name])?;

    // The lease now rests on the new voter, and on neither an agent nor an API server.
    other.suspend("raftstore")?;
    [own, other]
        .iter()
        .try_for_each(|server| server.suspend("apiserver"))?;
    own.suspend("nodeagent")?;
    outlast_lease(own)?;
    [own, other].iter().try_for_each(|server| server.resume())?;
    assert_untouched("True")?;

    eventually("the request is withdrawn", || {
        own.kubectl(&format!("annotate pod web-0 {REQUEST}-"))
    })?;
    eventually("the guard has ended", || {
        require(guard(own).is_err(), "it runs")
    })?;
    assert_untouched("False")?;
    own.kubectl(&format!("annotate pod web-0 {REQUEST}=true"))?;
    assert_untouched("True")?;

    [other, &successor]
        .iter()
        .try_for_each(|voter| voter.suspend("raftstore"))?;
    eventually("the pod has stopped", || {
        require(connect(own, &pod).is_err(), "it responds")
    })?;
    [other, &successor]
        .iter()
        .try_for_each(|voter| voter.resume())?;
    let [own, _] = trio.sides(&running(own, "True", |new| {
        container(new) != container(&pod)
    })?)?;
    own.keelson("down", &[])?;
    require(guard(own).is_err(), "the guard outlives `keelson down`")
}
