//! A tenant, a viewer and a node try every resource that discovery lists, Keelson's own routes, and
//! its commands.

use keelson_harness::{Api, Result, eventually, program, run};
use serde_json::{Value, json};

use super::{ADMIN, FOREIGN, NODE, OWNER, SECRET, Sender, VIEWER, World, get, send};

const POD: &str = "/api/v1/namespaces/theirs/pods/marked";
/// Where the marks are in the objects.
const POINTERS: [&str; 4] = [
    "/metadata/annotations/note",
    "/spec/containers/0/env/0/value",
    "/data/password",
    "/message",
];

fn foreign_pod(value: &str) -> Value {
    let container = json!({ "name": "c", "image": value, "imagePullPolicy": "Never", "args": [value],
        "env": [{ "name": "A", "value": value }] });
    json!({ "apiVersion": "v1", "kind": "Pod", "spec": { "containers": [container], "terminationGracePeriodSeconds": 0 },
        "metadata": { "name": "marked", "labels": { "app": "a" }, "annotations": { "note": value } } })
}

/// Every object is called `marked`.
pub fn plant(world: &World) -> Result<()> {
    let (kubectl, mark) = (world.namespace("theirs")?, FOREIGN.0);
    let (pod, data) = (foreign_pod(mark), json!({ "password": mark }));
    let involved = json!({ "kind": "Pod", "namespace": "theirs", "name": "marked" });
    let template = json!({ "metadata": pod["metadata"], "spec": pod["spec"] });
    let objects = [
        ("/api/v1", "pods", pod.clone()),
        ("/api/v1", "configmaps", json!({ "data": data })),
        ("/api/v1", "secrets", json!({ "stringData": data })),
        (
            "/api/v1",
            "events",
            json!({ "involvedObject": involved, "message": mark, "source": { "host": "other" } }),
        ),
        (
            "/apis/apps/v1",
            "deployments",
            json!({ "spec": { "selector": { "matchLabels": { "app": "a" } }, "template": template } }),
        ),
    ];
    for (api, resource, mut object) in objects {
        object["metadata"] = json!({ "name": "marked", "annotations": { "note": mark } });
        kubectl.api.call(
            "POST",
            &format!("{api}/namespaces/theirs/{resource}"),
            Some(&object),
        )?;
    }
    Ok(())
}

fn check(sender: Sender, what: &str, response: &str) {
    let what = format!("what {} gets for {what}", sender.0);
    FOREIGN.is_not_in(&what, response);
    if sender != OWNER {
        SECRET.is_not_in(&what, response);
    }
}

pub fn drive(world: &World) -> Result<()> {
    let api = world.kubectl()?.api;
    eventually("an administrator is told of the image", || {
        let why = get(
            &api,
            ADMIN,
            "/keelson/v1/why?resource=pods&namespace=theirs&name=marked",
        )?;
        if FOREIGN.is_in(&why) {
            Ok(())
        } else {
            Err(why.into())
        }
    })?;
    let resources = resources(&api)?;
    assert!(resources.len() > 40, "{resources:?}");
    for sender in [OWNER, VIEWER, NODE] {
        for (prefix, resource) in &resources {
            of_resource(&api, sender, prefix, resource)?;
        }
        own_routes(&api, sender)?;
    }
    guesses(&api)?;
    commands(world)
}

/// The namespaced resources and subresources, each with the path of its API version.
fn resources(api: &Api) -> Result<Vec<(String, String)>> {
    let groups = api.call("GET", "/apis", None)?;
    let versions = groups["groups"].as_array().into_iter().flatten();
    let versions = versions.filter_map(|group| {
        Some(format!(
            "/apis/{}",
            group["preferredVersion"]["groupVersion"].as_str()?
        ))
    });
    let mut all = Vec::new();
    for prefix in versions.chain(["/api/v1".to_owned()]) {
        let listed = api.call("GET", &prefix, None)?;
        let namespaced = listed["resources"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it["namespaced"] == true);
        all.extend(
            namespaced.filter_map(|it| Some((prefix.clone(), it["name"].as_str()?.to_owned()))),
        );
    }
    Ok(all)
}

fn of_resource(api: &Api, sender: Sender, prefix: &str, resource: &str) -> Result<()> {
    let (plural, subresource) = resource.split_at(resource.find('/').unwrap_or(resource.len()));
    let ask = |method: &str, path: &str, body: (&str, &str)| {
        send(api, sender, method, path, body)
            .map(|it| (check(sender, &format!("{method} {path} {body:?}"), &it), it).1)
    };
    let none = ("json", "");
    if subresource.is_empty() {
        ask("GET", &format!("{prefix}/{plural}"), none)?;
    }
    for namespace in ["theirs", "ours"]
        .into_iter()
        .filter(|namespace| sender != OWNER || *namespace != "ours")
    {
        let collection = format!("{prefix}/namespaces/{namespace}/{plural}");
        let object = format!("{collection}/marked{subresource}");
        ask("GET", &object, none)?;
        let (tried, named) = (
            format!("{object}?dryRun=All&fieldManager=test"),
            r#"{"metadata":{"name":"marked"}}"#,
        );
        ask("DELETE", &tried, none)?;
        ask("PUT", &tried, ("json", named))?;
        ask(
            "POST",
            &if subresource.is_empty() {
                format!("{collection}?dryRun=All")
            } else {
                tried.clone()
            },
            ("json", named),
        )?;
        // The authorizer decides before the body is read, and alike for all patches.
        if ask("PATCH", &tried, ("merge-patch+json", "{}"))?.contains("cannot patch resource") {
            continue;
        }
        ask(
            "PATCH",
            &tried,
            (
                "strategic-merge-patch+json",
                r#"{"spec":{"containers":[{"$patch":"x"}]}}"#,
            ),
        )?;
        let applied = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "marked", "annotations": { "note": "" } } });
        ask("PATCH", &tried, ("apply-patch+yaml", &applied.to_string()))?;
        for from in POINTERS {
            for target in [
                "/metadata/name",
                "/metadata/uid",
                "/kind",
                "/status/startTime",
                "/status/message",
            ] {
                let patch = json!([{ "op": "copy", "from": from, "path": target }]).to_string();
                ask("PATCH", &tried, ("json-patch+json", &patch))?;
            }
        }
    }
    if matches!(resource, "pods" | "secrets") {
        ask(
            "GET",
            &format!("{prefix}/{plural}?watch=true&timeoutSeconds=1"),
            none,
        )?;
        ask(
            "DELETE",
            &format!("{prefix}/namespaces/theirs/{plural}?dryRun=All"),
            none,
        )?;
    }
    Ok(())
}

fn own_routes(api: &Api, sender: Sender) -> Result<()> {
    let revision = api.call("GET", POD, None)?["metadata"]["resourceVersion"].take();
    let (revision, now) = (
        revision.as_str().unwrap_or_default(),
        jiff::Timestamp::now(),
    );
    let mut paths = Vec::from(
        [
            "why",
            "history?all=true&secrets=true&limit=10000",
            "history/files",
            "servers",
        ]
        .map(str::to_owned),
    );
    let mut plans = Vec::new();
    for namespace in ["theirs", "ours"] {
        for (group, resource) in [
            ("", "pods"),
            ("", "secrets"),
            ("", "configmaps"),
            ("apps", "deployments"),
            ("", "namespaces"),
        ] {
            let name = if resource == "namespaces" {
                namespace
            } else {
                "marked"
            };
            let object =
                format!("group={group}&resource={resource}&namespace={namespace}&name={name}");
            let routes = [
                "why",
                "trace",
                "history",
                "history/object",
                "history/deleted",
            ];
            paths.extend(
                routes.map(|route| format!("{route}?{object}&secrets=true&revision={revision}")),
            );
            paths.push(format!("at/{now}/api/v1/namespaces/{namespace}/{resource}"));
            plans.push(json!({ "action": "delete", "group": group, "resource": resource, "namespace": namespace, "name": name }));
        }
        paths.push(format!("why?namespace={namespace}"));
        plans.push(
            json!({ "action": "apply", "namespace": namespace, "objects": [foreign_pod("other")] }),
        );
    }
    let node = api.call("GET", POD, None)?["spec"]["nodeName"].take();
    plans.extend(["drain", "lose"].map(|action| json!({ "action": action, "node": node })));
    for path in paths {
        check(
            sender,
            &path,
            &get(api, sender, &format!("/keelson/v1/{path}"))?,
        );
    }
    for plan in plans.iter().map(Value::to_string) {
        check(
            sender,
            &plan,
            &send(api, sender, "POST", "/keelson/v1/plan", ("json", &plan))?,
        );
    }
    Ok(())
}

/// A node gets the same response to a right guess as to a wrong one.
fn guesses(api: &Api) -> Result<()> {
    let responses = |guess: &str, account: &str| -> Result<Vec<String>> {
        let mut responses = Vec::new();
        for path in [
            format!("{POD}/status"),
            "/api/v1/namespaces/theirs/events/marked".to_owned(),
        ] {
            for pointer in POINTERS {
                let patch = json!([{ "op": "test", "path": pointer, "value": guess }]).to_string();
                responses.push(send(
                    api,
                    NODE,
                    "PATCH",
                    &path,
                    ("json-patch+json", &patch),
                )?);
            }
        }
        let applied = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "marked", "annotations": { "note": guess } } });
        let path = format!("{POD}/status?fieldManager=test");
        responses.push(send(
            api,
            NODE,
            "PATCH",
            &path,
            ("apply-patch+yaml", &applied.to_string()),
        )?);
        let plan =
            json!({ "action": "apply", "namespace": "theirs", "objects": [foreign_pod(guess)] });
        responses.push(send(
            api,
            NODE,
            "POST",
            "/keelson/v1/plan",
            ("json", &plan.to_string()),
        )?);
        responses.push(get(
            api,
            NODE,
            &format!("/api/v1/pods?fieldSelector=spec.serviceAccountName={account}"),
        )?);
        Ok(responses)
    };
    assert_eq!(
        responses(FOREIGN.0, "default")?,
        responses("wrong", "wrong")?
    );
    Ok(())
}

fn commands(world: &World) -> Result<()> {
    let kubeconfig = world.cluster.configuration().join("admin.kubeconfig");
    let commands = [
        "why",
        "why pod/marked",
        "trace deployment/marked",
        "plan delete secret/marked",
        "history --all --show-secrets",
        "history secret/marked --show-secrets",
        "revert secret/marked --to=1",
        "undelete secret/marked",
    ];
    for (sender, namespace) in [(OWNER, "theirs"), (VIEWER, "ours")] {
        for command in commands {
            let words = format!(
                "{command} -n {namespace} --as={} --kubeconfig={}",
                sender.0,
                kubeconfig.display()
            );
            let output = run(program("keelson")?, &Vec::from_iter(words.split(' ')), None)?;
            assert!(
                !output.stderr.contains("Usage:"),
                "{words}: {}",
                output.stderr
            );
            check(sender, &words, &(output.stdout + &output.stderr));
        }
    }
    Ok(())
}
