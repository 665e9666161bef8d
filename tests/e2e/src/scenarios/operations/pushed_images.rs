//! Images that are pushed once: on later machines, between tenants, after a lost holder, and from a
//! backup.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use keelson_harness::{
    Fleet, Image, Machine, REGISTRY_PASSWORD, REGISTRY_USER, Registry, Result, WIRE, digest,
    eventually, program, self_checking,
};
use serde_json::{Value, json};

use super::{assert_refused, call, path};

/// Nothing listens at the registry of these names.
const APP: &str = "127.0.0.1:1/app:1";
const OWN: &str = "127.0.0.1:1/own:1";
const AS_TENANT: [&str; 2] = ["--as=ada", "--namespace=shop"];
const FIRST: &str = "node-1";

pub fn run_everywhere() -> Result<()> {
    let fleet = Fleet::new()?;
    let (mut server, mut beta, mut gamma) = (
        fleet.machine("alpha")?,
        fleet.machine("beta")?,
        fleet.machine("gamma")?,
    );
    let start = |machine: &Machine, words: &str| {
        machine.start(&format!(
            "{words} --flag=nodeagent=--insecure-registry={WIRE}:5000"
        ))
    };
    start(&server, "up")?;
    push(&server, &self_checking("one")?, APP, &[])?;
    assert!(push(&server, &self_checking("one")?, APP, &[])?.contains("sent 0 B"));
    start(&beta, &server.invitation("worker")?)?;
    // Each connection to the holder breaks before it has carried the layer.
    let breaks = "type filter hook output priority 0; tcp dport 10250 ct bytes > 300000 counter reject with tcp reset;";
    beta.shell(&format!(
        "nft 'add table inet breaks {{ chain out {{ {breaks} }}; }}'"
    ))?;
    assert_eq!(
        outcome(&server, "default", "beta", APP, "IfNotPresent")?,
        "one"
    );
    assert!(
        !beta
            .shell("nft list table inet breaks; nft delete table inet breaks")?
            .contains("packets 0 ")
    );

    let (plugin, file, kubeconfig) = (
        program("kubectl-keelson")?,
        path(&server, "two.tar"),
        path(&server, "remote"),
    );
    fs::write(&file, self_checking("two")?.as_docker_saves_it(APP)?)?;
    fs::write(
        &kubeconfig,
        server.keelson("kubeconfig", &["--server", &server.address])?,
    )?;
    gamma.shell(&format!(
        "gzip -1 <{file} | '{}' images push - --kubeconfig={kubeconfig}",
        plugin.display()
    ))?;
    assert_eq!(outcome(&server, "default", "beta", APP, "Always")?, "two");

    tenants_stay_apart(&server)?;
    registries_still_decide(&fleet, &server)?;

    start(&gamma, &server.invitation("worker")?)?;
    beta.power_cut()?;
    server.kubectl("delete node beta")?;
    eventually("each image has two copies again", || {
        let listed = server.keelson("images", &["list"])?;
        if listed.matches("gamma,node-1").count() == 3 {
            Ok(())
        } else {
            Err(listed.into())
        }
    })?;
    server.shell(&format!(
        "truncate --size=1 {}/cluster/*",
        path(&server, "var/lib/keelson/nodes/node-1/agent/pushed-images")
    ))?;
    assert_eq!(outcome(&server, "default", FIRST, APP, "Never")?, "two");

    let backup = path(&server, "all.backup");
    server.keelson("backup", &[&backup, "--volumes", "--unencrypted"])?;
    assert!(
        server
            .keelson("backup", &["verify", &backup])?
            .contains(OWN)
    );
    gamma.power_cut()?;
    server.power_cut()?;
    let bare = fleet.machine("delta")?;
    bare.keelson("restore", &[&backup])?;
    bare.keelson("restore", &[&backup, "--namespace=shop", "--as=copy"])?;
    bare.keelson("restore", &["--start", "copy"])?;
    assert_eq!(outcome(&bare, "copy", FIRST, OWN, "Always")?, "own");
    assert_eq!(outcome(&bare, "shop", FIRST, APP, "Always")?, "own");
    bare.keelson("images", &[&["remove", APP], &AS_TENANT[..]].concat())?;
    assert_eq!(outcome(&bare, "shop", FIRST, APP, "Never")?, "two");
    bare.keelson("images", &["remove", APP])?;
    assert_refused(
        outcome(&bare, "shop", FIRST, APP, "Never"),
        "is not present",
    );
    Ok(())
}

fn tenants_stay_apart(server: &Machine) -> Result<()> {
    let own = self_checking("own")?;
    server.kubectl("create namespace shop")?;
    assert_refused(push(server, &own, OWN, &AS_TENANT), "forbidden");
    let rules = json!([{ "apiGroups": ["keelson.dev"], "resources": ["images"], "verbs": ["create", "list", "delete"] }]);
    let role = json!({ "metadata": { "name": "push" }, "rules": rules });
    call(
        server,
        "POST",
        "/apis/rbac.authorization.k8s.io/v1/clusterroles",
        Some(role),
    )?;
    server.kubectl("create rolebinding push --clusterrole=push --user=ada --namespace=shop")?;
    assert_refused(push(server, &own, OWN, &AS_TENANT[..1]), "give --namespace");
    push(server, &own, OWN, &AS_TENANT)?;
    let pushed: Value = serde_json::from_str(&push(
        server,
        &own,
        APP,
        &["--namespace=shop", "--output=json"],
    )?)?;
    let (scope, top) = (
        pushed[0]["content"]["scope"]
            .as_str()
            .ok_or("an image has a scope")?,
        digest(&own.manifest),
    );

    assert_eq!(outcome(server, "shop", "beta", APP, "IfNotPresent")?, "own");
    assert_eq!(
        outcome(server, "default", "beta", APP, "IfNotPresent")?,
        "two"
    );
    assert_refused(
        outcome(server, "default", "beta", OWN, "Never"),
        "is not present",
    );
    assert_refused(
        outcome(
            server,
            "default",
            "beta",
            &format!("pushed.keelson.invalid/{scope}@{top}"),
            "Never",
        ),
        "is the ID",
    );
    assert!(
        !server
            .keelson("images", &["list", "--namespace=default"])?
            .contains(OWN)
    );
    assert_refused(
        server.kubectl(&format!(
            "get --raw /api/v1/nodes/beta/proxy/images/v1/read/{scope}/{top}/0"
        )),
        "Forbidden",
    );

    let commit = format!(
        "/keelson/v1/images/commit?namespace=default&node=beta&name=a&digest={top}&size={}",
        own.manifest.len()
    );
    assert_refused(
        call(server, "POST", &commit, None).map(|it| it.to_string()),
        "was not pushed",
    );
    // Its config has the diff ID of the other namespace's layer.
    let (forged, file) = (
        Image {
            layer: vec![0; 1024],
            ..own
        },
        path(server, "forged.tar"),
    );
    fs::write(&file, forged.as_docker_saves_it(OWN)?)?;
    server.keelson("images", &["push", &file, "--namespace=default"])?;
    assert_refused(
        outcome(server, "default", "beta", OWN, "Always"),
        "wrong diff id",
    );
    server
        .keelson("images", &["remove", OWN, "--namespace=default"])
        .map(drop)
}

/// The registry loses layers, so a pod that runs has got its layer elsewhere.
fn registries_still_decide(fleet: &Fleet, server: &Machine) -> Result<()> {
    let directory = server.cluster.root().join("registry");
    let registry = fleet.on_the_wire(|| Registry::start(WIRE, 5000, &directory))?;
    let publish = |image: &Image, name: &str| fleet.on_the_wire(|| registry.push(image, name, "1"));
    let lose = |blob: &[u8]| {
        let hex = digest(blob).replace("sha256:", "");
        fs::remove_dir_all(
            directory
                .join("data/docker/registry/v2/blobs/sha256")
                .join(&hex[..2])
                .join(&hex),
        )
    };
    let login = [
        "--docker-server",
        registry.address(),
        "--docker-username",
        REGISTRY_USER,
        "--docker-password",
        REGISTRY_PASSWORD,
    ];
    server.within(|| {
        server
            .cluster
            .kubectl()?
            .run_words(&[&["create", "secret", "docker-registry", "pull"][..], &login].concat())
    })?;

    let (web, own) = (self_checking("web")?, self_checking("own")?);
    let (pulled, other) = (publish(&web, "web")?, publish(&web, "other")?);
    assert_eq!(outcome(server, "default", FIRST, &pulled, "Always")?, "web");
    lose(&web.layer)?;
    assert_refused(
        outcome(server, "shop", "beta", &pulled, "IfNotPresent"),
        "access denied",
    );
    assert_refused(
        outcome(server, "default", "beta", &other, "Always"),
        "not found",
    );
    // On a busy machine the other node may respond too late for one pull.
    assert_eq!(
        eventually("a node gives the layer", || outcome(
            server, "default", "beta", &pulled, "Always"
        ))?,
        "web"
    );

    // The node has both of these blobs, for another namespace.
    for blob in [&own.configuration, &own.layer] {
        let guessed = publish(&own, "guessed")?;
        lose(blob)?;
        assert_refused(
            outcome(server, "default", "beta", &guessed, "Always"),
            &format!("while fetching {}", digest(blob)),
        );
    }
    assert_eq!(
        outcome(
            server,
            "default",
            "beta",
            &publish(&own, "guessed")?,
            "Always"
        )?,
        "own"
    );
    Ok(())
}

fn push(server: &Machine, image: &Image, name: &str, flags: &[&str]) -> Result<String> {
    let file = path(server, "pushed.tar");
    fs::write(&file, image.as_oci_layout(name)?)?;
    server.keelson("images", &[&["push", &file], flags].concat())
}

/// Runs a pod, and returns the word that its image was made with. The error is why it gets no
/// image.
fn outcome(
    server: &Machine,
    namespace: &str,
    node: &str,
    image: &str,
    policy: &str,
) -> Result<String> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let (pods, name) = (
        format!("/api/v1/namespaces/{namespace}/pods"),
        format!("pod-{}", NEXT.fetch_add(1, Ordering::Relaxed)),
    );
    let command = ["sh", "-c", "head -c3 /own >/dev/termination-log"];
    let pod = json!({ "metadata": { "name": name }, "spec": {
        "nodeName": node, "restartPolicy": "Never", "imagePullSecrets": [{ "name": "pull" }],
        "containers": [{ "name": "main", "image": image, "imagePullPolicy": policy, "command": command }],
    } });
    eventually("the pod is taken", || {
        call(server, "POST", &pods, Some(pod.clone()))
    })?;
    let outcome = eventually("the pod ends, or gets no image", || {
        let pod = call(server, "GET", &format!("{pods}/{name}"), None)?;
        let state = &pod["status"]["containerStatuses"][0]["state"];
        match (
            state["terminated"]["message"].as_str(),
            state["waiting"]["reason"].as_str(),
        ) {
            (Some(word), _) => Ok(Ok(word.to_owned())),
            (_, Some(reason)) if reason.contains("Image") => Ok(Err(state.to_string().into())),
            _ => Err(pod["status"].to_string().into()),
        }
    })?;
    call(
        server,
        "DELETE",
        &format!("{pods}/{name}?gracePeriodSeconds=0"),
        None,
    )
    .and(outcome)
}
