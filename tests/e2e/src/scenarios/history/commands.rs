//! `keelson history`, `at`, `undelete` and `revert`, as an administrator and as a tenant.

use keelson_harness::{Kubectl, Result, eventually};
use serde_json::{Value, json};

use super::World;

/// Words are separated by blanks, and KUBECTL stands for that binary.
pub(super) fn keelson(world: &World, words: &str) -> Result<String> {
    let kubectl = Kubectl::programs()[0].display().to_string();
    let words: Vec<String> = words
        .split(' ')
        .map(|word| word.replace("KUBECTL", &kubectl))
        .collect();
    Ok(world.cluster.keelson(&words[0], &words[1..])?.stdout)
}

#[track_caller]
pub(super) fn has(text: &str, words: &[&str]) {
    assert!(
        words.iter().all(|word| text.contains(word)),
        "not all of {words:?} in:\n{text}"
    );
}

#[track_caller]
pub(super) fn refused(outcome: Result<String>, words: &str) {
    has(
        &outcome.map_or_else(
            |error| error.to_string(),
            |printed| format!("it succeeded: {}", printed.len()),
        ),
        &[words],
    );
}

fn revision(object: &Value) -> &str {
    object["metadata"]["resourceVersion"]
        .as_str()
        .unwrap_or_default()
}

fn until_gone(kubectl: &Kubectl, path: &str) -> Result<()> {
    eventually("it is gone", || match kubectl.api.call("GET", path, None) {
        Err(error) if error.to_string().contains(" 404 ") => Ok(()),
        other => Err(format!("{other:?}").into()),
    })
}

pub fn of_objects(world: &World) -> Result<()> {
    let kubectl = world.namespace("history")?;
    let run = |words: &str| keelson(world, &words.replacen(' ', " -n history ", 1));
    kubectl.run("create rolebinding ann --clusterrole=edit --user=annika")?;
    kubectl.run("create configmap c --from-literal=colour=green")?;
    kubectl.run("create secret generic s --from-literal=password=first-word")?;
    let (green, then) = (kubectl.get("configmap c")?, jiff::Timestamp::now());
    kubectl.run(r#"--as=annika patch configmap c -p {"data":{"colour":"red\u001b[2J"}}"#)?;
    kubectl.run(r#"patch secret s -p {"stringData":{"password":"second-word"}}"#)?;
    kubectl.run("--as=annika delete configmap c")?;
    has(
        &run("history cm/c")?,
        &[
            "created by kubernetes-admin",
            r"green -> red\u{1b}[2J",
            "deleted by annika (kubectl",
        ],
    );
    let recent = run("history --since=1h --as=annika")?;
    has(
        &recent,
        &[
            "configmap/c in history updated by annika",
            "secret/s in history updated",
        ],
    );
    assert!(
        !recent.contains("kube-root-ca") && !recent.contains("rolebinding"),
        "noise, or what she may not list: {recent}"
    );

    assert_eq!(
        run(&format!(
            "at {then} -- KUBECTL get configmap c -o jsonpath={{.data.colour}}"
        ))?,
        "green"
    );
    let raw = run(&format!(
        "at {} -- KUBECTL get --raw /api/v1/namespaces/history/configmaps/c",
        revision(&green)
    ))?;
    assert_eq!(serde_json::from_str::<Value>(&raw)?["data"], green["data"]);
    refused(run("at now -- KUBECTL get configmap c"), "NotFound");
    refused(
        run(&format!(
            "at {then} -- KUBECTL delete --raw /api/v1/namespaces/history/secrets/s"
        )),
        "read-only",
    );
    refused(run("at 300d -- true"), "the history begins at");

    refused(run("undelete configmap/c --as=stranger"), "forbidden");
    has(
        &run("undelete configmap/c --as=annika")?,
        &["configmap/c created"],
    );
    refused(run("undelete configmap/c"), "configmap/c exists");
    has(
        &run(&format!("revert configmap/c --to={}", revision(&green)))?,
        &["configmap/c reverted"],
    );
    assert_eq!(kubectl.get("configmap c")?["data"], green["data"]);

    let hidden = run("history secret/s")? + &run("history secret/s -o json")? + &recent;
    assert!(
        hidden.contains("data.password")
            && !hidden.contains("-word")
            && !hidden.contains("Zmlyc3Q"),
        "{hidden}"
    );
    has(
        &run("history secret/s --show-secrets")?,
        &["first-word -> second-word"],
    );
    refused(
        run("history secret/s --forget --as=annika"),
        "cannot forget",
    );
    run("history secret/s --forget")?;
    let forgotten = run("history secret/s --show-secrets")?;
    assert!(
        forgotten.contains("forgotten") && !forgotten.contains("first-word"),
        "{forgotten}"
    );
    refused(
        run(&format!("at {then} -- KUBECTL get secret s")),
        "forgotten",
    );
    kubectl.run("delete secret s")?;
    run("undelete secret/s")?;
    assert_eq!(
        kubectl
            .api
            .call("GET", "/api/v1/namespaces/history/secrets/s", None)?["data"]["password"],
        "c2Vjb25kLXdvcmQ=",
        "the present value was not forgotten"
    );
    with_managers(&kubectl, &run)?;
    with_dependents(&kubectl, &run)
}

/// Checks that the field manager that applied an object can change and remove its fields
/// afterwards, as Helm does.
fn with_managers(kubectl: &Kubectl, run: &dyn Fn(&str) -> Result<String>) -> Result<()> {
    let apply = |data: Value| {
        let site = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "site" }, "data": data });
        kubectl.feed(
            "apply --server-side --field-manager=helm --filename=-",
            &site.to_string(),
        )?;
        let applied = kubectl.get("configmap site")?;
        assert_eq!(applied["data"], data);
        Result::Ok(applied)
    };
    let first = apply(json!({ "colour": "red", "debug": "on" }))?;
    kubectl.run("delete configmap site")?;
    has(
        &run("undelete configmap/site --dry-run")?,
        &["configmap/site would be created"],
    );
    has(
        &run("undelete configmap/site --as=annika")?,
        &["configmap/site created"],
    );
    let second = apply(json!({ "colour": "blue" }))?;
    let revert = format!("revert configmap/site --to={}", revision(&first));
    has(
        &run(&format!("{revert} --dry-run"))?,
        &["would be reverted", "data.colour, data.debug"],
    );
    assert_eq!(kubectl.get("configmap site")?, second);
    has(&run(&revert)?, &["configmap/site reverted"]);
    apply(json!({ "colour": "green" })).map(drop)
}

fn with_dependents(kubectl: &Kubectl, run: &dyn Fn(&str) -> Result<String>) -> Result<()> {
    let path = "/api/v1/namespaces/history";
    let create = |resource: &str, name: &str, owners: &[&Value]| {
        let reference = |it: &&Value| json!({ "apiVersion": "v1", "kind": it["kind"], "name": it["metadata"]["name"], "uid": it["metadata"]["uid"] });
        let metadata = json!({ "name": name, "ownerReferences": Vec::from_iter(owners.iter().map(reference)) });
        kubectl.api.call(
            "POST",
            &format!("{path}/{resource}"),
            Some(&json!({ "metadata": metadata })),
        )
    };
    let (root, other) = (
        create("configmaps", "root", &[])?,
        create("configmaps", "other", &[])?,
    );
    let account = create("serviceaccounts", "child", &[&root])?;
    create("secrets", "grandchild", &[&account])?;
    create("secrets", "shared", &[&root, &other])?;
    create("secrets", "deleted-before", &[&root])?;
    kubectl.run("delete secret deleted-before")?;
    for command in [
        format!("revert configmap/root --to={}", revision(&root)),
        "undelete configmap/root".to_owned(),
    ] {
        kubectl.run("delete configmap root")?;
        until_gone(kubectl, &format!("{path}/secrets/grandchild"))?;
        eventually("the other owner has it alone", || {
            match kubectl
                .run("get secrets --output=json")?
                .contains(r#""root""#)
            {
                true => Err("it names the deleted one".into()),
                false => Ok(()),
            }
        })?;
        kubectl.run("delete secret shared --ignore-not-found")?;
        has(
            &run(&format!("{command} --dry-run"))?,
            &["secret/grandchild would be created"],
        );
        refused(kubectl.run("get secret grandchild"), "NotFound");
        let printed = run(&command)?;
        assert_eq!(
            printed,
            "configmap/root created\nsecret/grandchild created\nserviceaccount/child created\n  its earlier tokens stay invalid\n"
        );
        for (dependent, owner) in [
            ("serviceaccount child", "configmap root"),
            ("secret grandchild", "serviceaccount child"),
        ] {
            assert_eq!(
                kubectl.get(dependent)?["metadata"]["ownerReferences"][0]["uid"],
                kubectl.get(owner)?["metadata"]["uid"]
            );
        }
    }
    Ok(())
}

pub fn of_a_namespace(world: &World) -> Result<()> {
    let (kubectl, path) = (
        world.namespace("history-shop")?,
        "/api/v1/namespaces/history-shop",
    );
    let container =
        json!({ "name": "web", "image": world.image("busybox:1")?, "command": ["sleep", "1000"] });
    let (labels, spec) = (
        json!({ "app": "web" }),
        json!({ "terminationGracePeriodSeconds": 0, "containers": [container] }),
    );
    let spec = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": spec } });
    let deployment = json!({ "metadata": { "name": "web" }, "spec": spec });
    kubectl.api.call(
        "POST",
        "/apis/apps/v1/namespaces/history-shop/deployments",
        Some(&deployment),
    )?;
    kubectl.run("expose deployment web --port=80")?;
    let owner = json!({ "apiVersion": "v1", "kind": "Service", "name": "web", "uid": kubectl.get("service web")?["metadata"]["uid"] });
    let owned = json!({ "metadata": { "name": "owned", "ownerReferences": [owner] }, "data": { "of": "the first tenant" } });
    let owned = kubectl
        .api
        .call("POST", &format!("{path}/configmaps"), Some(&owned))?;
    let claim = json!({ "metadata": { "name": "data" }, "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } } });
    kubectl.api.call(
        "POST",
        &format!("{path}/persistentvolumeclaims"),
        Some(&claim),
    )?;
    let (address, then) = (
        kubectl.get("service web")?["spec"]["clusterIP"].clone(),
        jiff::Timestamp::now(),
    );
    kubectl.api.call("DELETE", path, None)?;
    until_gone(&kubectl, path)?;

    // Somebody else gets a namespace of the same name.
    kubectl.run("create namespace history-shop")?;
    kubectl.run("create rolebinding bob --clusterrole=admin --user=bob")?;
    let as_bob = |words: &str| keelson(world, &words.replacen(' ', " --as=bob ", 1));
    refused(
        as_bob("history -n history-shop configmap/owned"),
        "has no configmaps/owned",
    );
    refused(
        as_bob("undelete -n history-shop configmap/owned"),
        "no deletion",
    );
    refused(as_bob("undelete namespace/history-shop"), "no deletion");
    refused(
        as_bob("history -n kube-system secret/keelson-history"),
        "forbidden",
    );
    refused(
        as_bob(&format!("at {then} -- KUBECTL get pods -A")),
        "Forbidden",
    );
    assert_eq!(
        as_bob(&format!(
            "at {then} -n history-shop -- KUBECTL get configmaps,deployments -o name"
        ))?,
        ""
    );
    let seen: Value = serde_json::from_str(&as_bob("history --all -o json")?)?;
    let changes = seen["changes"].as_array().ok_or("a list of changes")?;
    assert!(
        changes
            .iter()
            .all(|change| change["namespace"] == "history-shop" && change["action"] != "deleted"),
        "{seen}"
    );
    has(&seen.to_string(), &["rolebindings"]);
    refused(
        kubectl.run("--as=bob get --raw /keelson/v1/history/files"),
        "Forbidden",
    );

    let revert = format!(
        "revert -n history-shop configmap/owned --to={}",
        revision(&owned)
    );
    for words in [
        "undelete namespace/history-shop",
        "undelete -n history-shop configmap/owned",
        &revert,
    ] {
        refused(keelson(world, words), "may be another team's");
    }
    refused(kubectl.run("get configmap owned"), "NotFound");
    has(
        &keelson(
            world,
            "undelete namespace/history-shop --into-new-namespace",
        )?,
        &["deployment/web created", "its volume does not come back"],
    );
    assert_eq!(kubectl.get("service web")?["spec"]["clusterIP"], address);
    assert_eq!(
        kubectl.get("configmap owned")?["metadata"]["ownerReferences"][0]["uid"],
        kubectl.get("service web")?["metadata"]["uid"]
    );
    // It needs the default account's pull secret.
    kubectl.run("rollout status deployment/web --timeout=180s")?;

    let single = kubectl.get("deployment web")?;
    kubectl.run("scale deployment web --replicas=0")?;
    let revert = format!(
        "revert -n history-shop deployment/web --to={}",
        revision(&single)
    );
    has(
        &keelson(world, &revert)?,
        &["its replicas change from 0 to 1"],
    );
    kubectl.run("delete deployment web")?;
    assert_eq!(
        keelson(world, "undelete -n history-shop deployment/web")?,
        "deployment/web created\n",
        "the rest is its controller's"
    );

    // A namespace that was undeleted is the same team's.
    kubectl.api.call("DELETE", path, None)?;
    until_gone(&kubectl, path)?;
    has(
        &keelson(world, "undelete namespace/history-shop")?,
        &["configmap/owned created"],
    );
    kubectl.run("delete configmap owned")?;
    has(
        &keelson(world, "undelete namespace/history-shop")?,
        &["configmap/owned created", "service/web exists"],
    );
    kubectl.api.call("DELETE", path, None).map(drop)
}

pub fn of_custom_resources(world: &World) -> Result<()> {
    let (kubectl, definitions) = (
        world.namespace("history-custom")?,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
    );
    let version = json!({ "name": "v1", "served": true, "storage": true,
        "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
        "additionalPrinterColumns": [{ "name": "Age", "type": "integer", "jsonPath": ".spec.age" }] });
    let spec = json!({ "group": "history.example", "scope": "Namespaced", "names": { "plural": "relics", "kind": "Relic" }, "versions": [version] });
    kubectl.api.call(
        "POST",
        definitions,
        Some(&json!({ "metadata": { "name": "relics.history.example" }, "spec": spec })),
    )?;
    let relics = "/apis/history.example/v1/namespaces/history-custom/relics";
    let relic = json!({ "apiVersion": "history.example/v1", "kind": "Relic", "metadata": { "name": "vase" }, "spec": { "age": 2500 } });
    let made = eventually("the kind is served", || {
        kubectl.api.call("POST", relics, Some(&relic))
    })?;
    let definition = format!("{definitions}/relics.history.example");
    kubectl.api.call("DELETE", &definition, None)?;
    until_gone(&kubectl, &definition)?;

    has(
        &keelson(
            world,
            &format!("at {} -- KUBECTL get relics -A", revision(&made)),
        )?,
        &["vase", "2500"],
    );
    has(
        &keelson(
            world,
            "history -n history-custom relics.history.example/vase",
        )?,
        &["spec.age: 2500", "deleted"],
    );
    has(
        &keelson(world, "undelete crd/relics.history.example")?,
        &["relic/vase created"],
    );
    assert_eq!(
        kubectl.api.call("GET", &format!("{relics}/vase"), None)?["spec"],
        relic["spec"]
    );
    kubectl.api.call("DELETE", &definition, None).map(drop)
}
