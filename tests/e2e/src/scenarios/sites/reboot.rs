//! Two autonomous workers boot while their site has no uplink. One was shut down in order before
//! the link failed, and the other lost power.

use std::time::Duration;

use keelson_harness::{Background, Fleet, Machine, Result, busybox, eventually, eventually_within};
use serde_json::{Value, json};

use super::super::machines::{create, until};
use super::{
    DUAL_STACK, IMAGE, download, field, filter, in_pod, push_image, reaches, router, start,
    targets, web_server,
};

const ADDRESSES: [&str; 2] = ["192.168.1.2", "192.168.1.3"];
const TOKEN: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

pub fn story(fleet: &Fleet, [server, workers @ ..]: &mut [Machine; 3]) -> Result<()> {
    let router = router(fleet, "isp")?;
    server.start(&format!("up --encrypt-network {DUAL_STACK}"))?;
    for ((worker, address), flag) in workers.iter().zip(ADDRESSES).zip(["", "--autonomous"]) {
        fleet.put_behind(&router, worker, address)?;
        worker.start(&format!("{} {flag}", server.invitation("worker")?))?;
    }
    let [home, attic] = &*workers;
    deploy(server)?;
    assert!(
        cached(home, "vault").is_err(),
        "an ordinary node has an offline cache"
    );
    home.start("up --autonomous")?;
    assert_eq!(
        field(
            server,
            "node home",
            "/metadata/labels/keelson.dev~1keep-pods"
        )?,
        "true"
    );
    until(1, "AutonomousNode", || {
        server.kubectl("get pod vault --output=jsonpath={..reason}")
    })?;
    let addresses = targets(server, "shop")?;
    serves(home, attic, 1)?;

    eventually("the token is saved", || cached(home, "^\"eyJ"))?;
    damage_shows(home)?;
    move_the_tag(server, [home, attic])?;
    home.keelson("down", &[])?;
    eventually("the neighbor has seen the pod leave its Service", || {
        cached(attic, "\"serving\":false")
    })?;
    filter(&router, "forward", "oifname eth0 drop; iifname eth0 drop")?;
    // A machine that fails to switch it off keeps its cache.
    let switch_off = attic.starting("up --autonomous=false")?;
    let switching = attic.within(|| Background::start("sh", &["-c", &switch_off]))?;
    eventually_within(Duration::from_secs(180), "up gives up", || {
        switching.until("Going back")
    })?;
    until(1, "autonomous", || attic.keelson("config", &[]))?;
    let _starts: Vec<_> = workers
        .iter_mut()
        .zip(ADDRESSES)
        .map(|(it, address)| reboot(fleet, &router, it, address))
        .collect::<Result<_>>()?;
    let [home, attic] = &*workers;
    serves(home, attic, 2)?;
    let saved_token = fetch(attic, "shop", "token")?;

    server.kubectl("delete pod vault --wait=false")?;
    server.kubectl(r#"patch secret shop --patch={"stringData":{"password":"changed"}}"#)?;
    router.shell("nft delete table inet test")?;
    until(1, "changed", || {
        in_pod(server, "shop", "cat /secret/password")
    })?;
    eventually("the token is renewed", || {
        in_pod(server, "shop", &format!("! grep -qF {saved_token} {TOKEN}"))
    })?;
    server.kubectl("wait --for=delete pod/vault --timeout=120s")?;
    server.kubectl("wait --for=condition=Ready pods --all --timeout=120s")?;
    reaches(server, "till", &addresses)?;
    until(2, "started", || fetch(attic, "shop", "data"))?;

    secrets_leave_the_disk(server, home, attic)?;
    a_worker_that_was_off_learns_of_its_removal(fleet, &router, server, &mut workers[0])
}

fn damage_shows(worker: &Machine) -> Result<()> {
    let status = || Ok(format!("{:?}", worker.keelson("status", &[])));
    until(0, "offline cache", status)?;
    worker.shell(&format!(
        "rm -r {}/nodeproxy/networkpolicies-*",
        offline_cache(worker)
    ))?;
    until(1, "keelson restart nodeproxy", status)?;
    worker.keelson("restart", &["nodeproxy"])?;
    until(0, "offline cache", status)
}

/// The pods cannot start from the new image, because it has no `PATH` that leads to their shell.
fn move_the_tag(server: &Machine, workers: [&Machine; 2]) -> Result<()> {
    let catalog = |worker: &Machine| {
        worker.shell(&format!(
            "cat {}/../agent/pushed-images.json",
            offline_cache(worker)
        ))
    };
    let (before, file, mut image) = (
        catalog(workers[0])?,
        server.cluster.root().join("broken.tar"),
        busybox()?,
    );
    image.configuration = String::from_utf8(image.configuration)?
        .replace("PATH=/bin", "PATH=/nowhere")
        .into_bytes();
    std::fs::write(&file, image.as_docker_saves_it(IMAGE)?)?;
    server.keelson("images", &["push", &file.to_string_lossy()])?;
    workers
        .into_iter()
        .try_for_each(|worker| until(0, &before, || catalog(worker)))
}

fn a_worker_that_was_off_learns_of_its_removal(
    fleet: &Fleet,
    router: &Machine,
    server: &Machine,
    home: &mut Machine,
) -> Result<()> {
    home.keelson("down", &[])?;
    home.shell(&format!("test -e {}/tunnel/view.json", offline_cache(home)))?;
    server.keelson("node", &["remove", "home", "--force"])?;
    let _start = reboot(fleet, router, home, ADDRESSES[0])?;
    eventually("the keys are gone", || {
        home.shell(&format!("! test -e {}", offline_cache(home)))
    })
    .map(drop)
}

/// Starts `shop` at home, and `till` and the isolated `vault` in the attic.
fn deploy(server: &Machine) -> Result<String> {
    push_image(server)?;
    server.kubectl("create secret generic shop --from-literal=password=first")?;
    server.kubectl("create configmap shop --from-literal=GREETING=hello")?;
    server.kubectl("create ingress shop --rule=/*=shop:8080")?;
    let metadata = json!({ "name": "shop" });
    for object in [
        json!({ "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": metadata, "handler": "runc" }),
        json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata,
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } } }),
        json!({ "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": { "name": "vault" },
            "spec": { "podSelector": { "matchLabels": { "app": "vault" } } } }),
    ] {
        create(server, &object)?;
    }
    let mut vault = web_server("vault", "attic");
    vault["metadata"]["annotations"] = json!({ "keelson.dev/fast-failover": "true" });
    start(server, &[shop(), web_server("till", "attic"), vault])
}

/// Each start of this pod adds a line to its volume.
fn shop() -> Value {
    let mut pod = web_server("shop", "home");
    pod["spec"]["runtimeClassName"] = "shop".into();
    pod["spec"]["volumes"] = json!([{ "name": "secret", "secret": { "secretName": "shop" } },
        { "name": "data", "persistentVolumeClaim": { "claimName": "shop" } }]);
    let container = &mut pod["spec"]["containers"][0];
    let serve = container["command"][2].as_str().unwrap_or_default();
    container["command"][2] =
        format!("echo started $GREETING `cat /secret/password` >>/data/data; cp /data/data {TOKEN} /tmp; {serve}")
            .into();
    container["imagePullPolicy"] = "Always".into();
    container["envFrom"] = json!([{ "configMapRef": { "name": "shop" } }]);
    container["volumeMounts"] = json!([{ "name": "secret", "mountPath": "/secret" }, { "name": "data", "mountPath": "/data" }]);
    pod
}

/// `keelson up` waits for a server, so it runs in the background.
fn reboot(
    fleet: &Fleet,
    router: &Machine,
    worker: &mut Machine,
    address: &str,
) -> Result<Background> {
    router.shell(&format!("ip link delete to-{}", worker.name))?;
    worker.power_cut()?;
    fleet.boot(worker)?;
    fleet.put_behind(router, worker, address)?;
    let up = worker.starting("up")?;
    worker.within(|| Background::start("sh", &["-c", &up]))
}

fn fetch(machine: &Machine, service: &str, file: &str) -> Result<String> {
    machine.shell(&format!(
        "address=$(dig @10.96.0.10 +short {service}.default.svc.cluster.local)
         timeout 3 busybox wget -Y off -qO- \"http://$address:8080/{file}\""
    ))
}

fn serves(home: &Machine, attic: &Machine, starts: usize) -> Result<()> {
    for (machine, address) in [home, attic].into_iter().zip(ADDRESSES) {
        until(starts, "started hello first", || {
            fetch(machine, "shop", "data")
        })?;
        eventually("the Ingress works", || machine.shell(&download(address)))?;
        eventually("the attic's Service works", || fetch(machine, "till", ""))?;
    }
    eventually("an isolated pod's own node reaches it", || {
        fetch(attic, "vault", "")
    })?;
    assert!(
        fetch(home, "vault", "").is_err(),
        "the NetworkPolicy is not in force"
    );
    Ok(())
}

fn offline_cache(machine: &Machine) -> String {
    format!(
        "{}/var/lib/keelson/nodes/{}/offline",
        machine.cluster.root().display(),
        machine.name
    )
}

fn cached(machine: &Machine, pattern: &str) -> Result<String> {
    machine.shell(&format!("grep -rq '{pattern}' {}", offline_cache(machine)))
}

fn secrets_leave_the_disk(server: &Machine, home: &Machine, attic: &Machine) -> Result<()> {
    let password = field(server, "secret shop", "/data/password")?;
    assert!(cached(home, &password).is_ok() && cached(attic, &password).is_err());
    assert_eq!(
        home.shell(&format!(
            "find {} -mindepth 1 -perm /077",
            offline_cache(home)
        ))?,
        ""
    );
    server.kubectl("delete pod shop")?;
    attic.start("up --autonomous=false")?;
    attic.shell(&format!("! test -e {}", offline_cache(attic)))?;
    assert_eq!(
        server
            .kubectl("get nodes --selector=keelson.dev/keep-pods --output=name")?
            .trim(),
        "node/home"
    );
    eventually("the Secret and the token are gone", || {
        home.shell(&format!(
            "! grep -rl -e {password} -e '^\"eyJ' {}",
            offline_cache(home)
        ))
    })
    .map(drop)
}
