//! What needs more than a manifest to be observed: requests with a pod's token, a connection that
//! is tried, and flows.

use keelson_harness::{Kubectl, Result, eventually, run as execute, self_checking};
use serde_json::{Value, json};

use super::{World, items, keelson, report};

pub fn run(world: &World) -> Result<()> {
    let kubectl = world.namespace("observed")?;
    let image = world.image("busybox:1")?;
    kubectl.run(&format!(
        "run web --image={image} -- httpd -f -p 80 -h /etc"
    ))?;
    kubectl.run("expose pod web --port=8000 --target-port=80")?;
    for name in ["client", "stranger"] {
        kubectl.run(&format!("run {name} --image={image} -- sleep 9999"))?;
    }
    kubectl.run("wait --for=condition=Ready pod --all")?;
    denied_requests(world, &kubectl)?;
    addresses(world, &kubectl)?;
    flows_become_policies(world, &kubectl)?;
    rights(world, &kubectl)?;
    moved_tag(world, &kubectl)?;
    dead_forward(world, &kubectl)?;
    kubectl
        .run("delete pod --all --grace-period=0 --force")
        .map(drop)
}

fn first_cause(world: &World, words: &str) -> Result<Value> {
    Ok(report(world, &format!("why -n observed {words}"), None)?["causes"][0].clone())
}

/// The advice is followed as it is printed, and then there is nothing more to say.
fn denied_requests(world: &World, kubectl: &Kubectl) -> Result<()> {
    let token =
        kubectl.run("create token default --bound-object-kind=Pod --bound-object-name=client")?;
    let server =
        kubectl.run("config view --minify --output=jsonpath={.clusters[0].cluster.server}")?;
    let (authority, bearer) = (
        world.cluster.configuration().join("pki/ca.crt"),
        format!("Authorization: Bearer {}", token.trim()),
    );
    let code = |path: &str| -> Result<String> {
        let url = format!("{server}/api/v1/namespaces/observed/{path}");
        let options = [
            "--silent",
            "--output",
            "/dev/null",
            "--write-out",
            "%{http_code}",
            "--header",
            &bearer,
            "--cacert",
        ];
        Ok(execute(
            "curl",
            &[&options[..], &[&authority.to_string_lossy(), &url]].concat(),
            None,
        )?
        .stdout)
    };
    assert_eq!([code("pods")?, code("services/web")?], ["403", "403"]);
    let cause = first_cause(world, "pod/client")?;
    assert!(
        cause["message"]
            .to_string()
            .contains("to get services web, list pods in namespace observed (observed 2 times"),
        "{cause:#}"
    );
    assert_eq!(
        first_cause(world, "pod/stranger")?,
        Value::Null,
        "it has the same service account, and has asked for nothing"
    );
    let (_, command) = cause["next"]
        .as_str()
        .and_then(|next| next.split_once(": "))
        .ok_or("a command")?;
    let admin = world.cluster.configuration().join("admin.kubeconfig");
    let shell = format!(
        r#"kubectl() {{ command "${{KUBECTL:-kubectl}}" --kubeconfig={} "$@"; }}; {command}"#,
        admin.display()
    );
    let followed = execute("sh", &["-c", &shell], None)?;
    assert_eq!(
        [code("pods")?, code("services/web")?],
        ["200", "200"],
        "{}",
        followed.stderr
    );
    assert_eq!(first_cause(world, "pod/client")?, Value::Null);
    assert_eq!(code("services")?, "403");
    Ok(())
}

fn addresses(world: &World, kubectl: &Kubectl) -> Result<()> {
    let address = kubectl.run("get pod web --output=jsonpath={.status.podIP}")?;
    eventually("a pod's address is tried", || {
        let said = keelson(
            world,
            &format!("why -n observed --from client --to {address}:80 --try"),
            None,
        )?;
        if said.stdout.contains("came about") {
            Ok(())
        } else {
            Err(format!("{said:?}").into())
        }
    })
}

/// Nothing listens on that port of the node's loopback interface.
fn dead_forward(world: &World, kubectl: &Kubectl) -> Result<()> {
    let rules = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "coredns-custom" },
        "data": { "corp.override": "forward corp.test 127.0.0.1:9" } });
    let system = world.kubectl()?.within("kube-system");
    system.feed("create --filename=-", &rules.to_string())?;
    kubectl.run("delete networkpolicies --all")?;
    eventually("the rule is named", || {
        assert!(
            kubectl
                .run("exec client -- nslookup db.corp.test.")
                .is_err()
        );
        let cause = first_cause(world, "pod/client")?;
        let is_named = cause["message"]
            .to_string()
            .contains("forwards db.corp.test to 127.0.0.1:9, which fails");
        let has_change = cause["changes"]
            .to_string()
            .contains("created configmap/coredns-custom");
        if is_named && has_change {
            Ok(())
        } else {
            Err(format!("{cause:#}").into())
        }
    })?;
    system.run("delete configmap coredns-custom").map(drop)
}

fn flows_become_policies(world: &World, kubectl: &Kubectl) -> Result<()> {
    let fetch = || kubectl.run("exec client -- timeout 5 wget -qO- web:8000/hostname");
    eventually("the Service is served", fetch)?;
    let flows = |dropped: bool| -> Result<Vec<Value>> {
        let all = report(world, "network flows -n observed", None)?;
        let flows = items(&all, "flows")
            .iter()
            .filter(|flow| flow["dropped"] == dropped);
        Ok(flows
            .map(|it| {
                json!([
                    it["from"]["name"],
                    it["to"]["name"],
                    it["port"],
                    it["policies"]
                ])
            })
            .collect())
    };
    assert_eq!(flows(false)?, [json!(["client", "web", 80, null])]);
    kubectl.feed(
        "create --filename=-",
        &keelson(world, "network flows -n observed --policies", None)?.stdout,
    )?;
    let tried = eventually("the policies are in force", || {
        let cause = first_cause(world, "--from stranger --to web:8000 --try")?;
        if cause["details"]
            .to_string()
            .contains("was tried, and failed: timed out")
        {
            Ok(cause)
        } else {
            Err(format!("{cause:#}").into())
        }
    })?;
    assert_eq!(tried["reason"], "IngressDenied");
    assert_eq!(
        flows(true)?,
        [Value::Null; 0],
        "a connection that was only tried is no flow of the pod"
    );
    let address = kubectl.run("get service web --output=jsonpath={.spec.clusterIP}")?;
    assert!(
        kubectl
            .run(&format!(
                "exec stranger -- timeout 4 wget -qO- {address}:8000"
            ))
            .is_err()
    );
    assert_eq!(
        flows(true)?,
        [json!(["stranger", "web", 80, ["observed-pod-web"]])]
    );
    fetch()?;
    let allowed = keelson(
        world,
        "why -n observed --from client --to web:8000 --try",
        None,
    )?
    .stdout;
    assert!(allowed.contains("came about"), "{allowed}");
    Ok(())
}

fn moved_tag(world: &World, kubectl: &Kubectl) -> Result<()> {
    let build = |version: &str| {
        world
            .registry()?
            .push(&self_checking(version)?, "app", "stable")
    };
    let image = build("1")?;
    kubectl.run(&format!("run app --image={image} -- sleep 9999"))?;
    kubectl.run("wait --for=condition=Ready pod/app")?;
    assert_eq!(first_cause(world, "pod/app")?, Value::Null);
    build("2")?;
    assert_eq!(first_cause(world, "pod/app")?["reason"], "NewerImage");
    Ok(())
}

/// Checks that a user who may only view is told what was observed, may not connect, and learns
/// nothing about other namespaces.
fn rights(world: &World, kubectl: &Kubectl) -> Result<()> {
    kubectl.run("create rolebinding viewer --clusterrole=view --user=viewer")?;
    kubectl.run("create role no-logs --verb=get,list --resource=pods")?;
    kubectl.run("create rolebinding lister --role=no-logs --user=lister")?;
    assert_eq!(
        first_cause(world, "pod/stranger --as viewer")?["reason"],
        "IngressDenied"
    );
    let refused = keelson(
        world,
        "why -n observed --from client --to web:8000 --try --as viewer",
        None,
    )?
    .stderr;
    assert!(refused.contains("pods/exec"), "{refused}");
    let all = report(world, "network flows --as viewer", None)?;
    assert!(
        items(&all, "flows").len() >= 2 && !all.to_string().contains("broken-"),
        "{all:#}"
    );
    let unseen = report(world, "why -n observed pod/stranger --as lister", None)?;
    assert!(
        unseen["healthy"] == true
            && unseen["notes"]
                .to_string()
                .contains("may not read the logs"),
        "{unseen:#}"
    );
    assert_eq!(
        report(world, "network flows --as lister", None)?["flows"],
        json!([])
    );
    let of_servers = kubectl.run("get --raw /keelson/v1/why/observed");
    assert!(of_servers.is_err_and(|error| error.to_string().contains("for API servers")));
    Ok(())
}
