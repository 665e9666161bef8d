//! Applications of several Services that find each other by name, made as people write them.

use keelson_harness::{Kubectl, Result, Scenario, eventually, run};
use serde_json::{Value, json};

use super::World;
use super::asking::nodes;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::beside("application-guestbook", guestbook),
    Scenario::beside("application-shop", shop),
];

/// Writes to the leader and reads from the followers, by their names.
const GUESTBOOK: &str = "#!/bin/sh
echo Content-Type: text/plain
echo
case \"$QUERY_STRING\" in
sign=*) redis-cli -h leader rpush guests \"${QUERY_STRING#sign=}\" ;;
*) redis-cli -h followers lrange guests 0 -1 ;;
esac
";

/// The shop's front asks the two behind it, and has no right that it does not need.
const SHOP: &str = "worker_processes 1;
daemon off;
pid /tmp/nginx.pid;
error_log /dev/stderr notice;
events { worker_connections 64; }
http {
  access_log /dev/stdout;
  client_body_temp_path /tmp/body;
  proxy_temp_path /tmp/proxy;
  fastcgi_temp_path /tmp/fastcgi;
  uwsgi_temp_path /tmp/uwsgi;
  scgi_temp_path /tmp/scgi;
  server {
    listen 8080;
    location = /alive { return 200 alive; }
    location /catalogue { proxy_pass http://catalogue:3550/; }
    location /cart { proxy_pass http://cart.shop.svc.cluster.local:7070/; }
  }
}
";

/// A Deployment and the Service of its name.
fn deployed(
    kubectl: &Kubectl,
    name: &str,
    replicas: u8,
    pod: &Value,
    service: &Value,
) -> Result<()> {
    let labels = json!({ "app": name });
    let mut service = service.clone();
    service["selector"] = labels.clone();
    let objects = json!({ "apiVersion": "v1", "kind": "List", "items": [
        { "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": service },
        { "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name }, "spec": {
            "replicas": replicas, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod },
        } },
    ] });
    kubectl
        .feed("apply --filename=-", &objects.to_string())
        .map(drop)
}

fn guestbook(world: &World) -> Result<()> {
    let kubectl = world.namespace("guestbook")?;
    let image = world.image("redis:1")?;
    let store = |more: &[&str]| {
        let command = [
            &["redis-server", "--protected-mode", "no", "--save", ""],
            more,
        ]
        .concat();
        json!({ "containers": [{ "name": "redis", "image": image, "command": command, "ports": [{ "containerPort": 6379 }] }] })
    };
    let ports = json!({ "ports": [{ "port": 6379 }] });
    deployed(&kubectl, "leader", 1, &store(&[]), &ports)?;
    deployed(
        &kubectl,
        "followers",
        2,
        &store(&["--replicaof", "leader", "6379"]),
        &ports,
    )?;
    let script = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "script" }, "data": { "guestbook": GUESTBOOK } });
    kubectl.feed("apply --filename=-", &script.to_string())?;
    let front = json!({
        "terminationGracePeriodSeconds": 1,
        "containers": [{
            "name": "front", "image": image, "command": ["httpd", "-f", "-p", "80", "-h", "/www"], "ports": [{ "containerPort": 80 }],
            "volumeMounts": [{ "name": "script", "mountPath": "/www/cgi-bin" }],
        }],
        "volumes": [{ "name": "script", "configMap": { "name": "script", "defaultMode": 0o755 } }],
    });
    deployed(
        &kubectl,
        "front",
        3,
        &front,
        &json!({ "type": "NodePort", "ports": [{ "port": 80 }] }),
    )?;
    for name in ["leader", "followers", "front"] {
        kubectl.run(&format!("rollout status deployment/{name} --timeout=180s"))?;
    }

    let port = kubectl.run("get service front --output=jsonpath={.spec.ports[0].nodePort}")?;
    let page = |node: &str, query: &str| -> Result<String> {
        let address = format!("http://{node}:{port}/cgi-bin/guestbook?{query}");
        let response = run("busybox", &["wget", "-q", "-O", "-", &address], None)?;
        if response.succeeded() {
            Ok(response.stdout)
        } else {
            Err(response.stderr.into())
        }
    };
    let nodes = nodes(&kubectl)?;
    eventually("a guest signs", || {
        let counted = page(&nodes[0], "sign=ada")?;
        if counted.trim().parse::<u32>().is_ok() {
            Ok(())
        } else {
            Err(counted.into())
        }
    })?;
    for node in &nodes {
        eventually("everybody reads it", || {
            let guests = page(node, "")?;
            if guests.contains("ada") {
                Ok(())
            } else {
                Err(guests.into())
            }
        })?;
    }
    kubectl.run("delete deployment,service --all").map(drop)
}

fn shop(world: &World) -> Result<()> {
    let kubectl = world.namespace("shop")?;
    let peer = world.image("peer:1")?;
    for (name, port) in [("catalogue", "3550"), ("cart", "7070")] {
        kubectl.run(&format!("create serviceaccount {name}"))?;
        let number: u16 = port.parse()?;
        let pod = json!({ "terminationGracePeriodSeconds": 5, "serviceAccountName": name,
            "imagePullSecrets": [{ "name": "pull" }],
            "containers": [{ "name": "server", "image": peer, "args": ["peer", "serve", port],
                "readinessProbe": { "tcpSocket": { "port": number }, "periodSeconds": 1, "timeoutSeconds": 10 } }] });
        deployed(
            &kubectl,
            name,
            1,
            &pod,
            &json!({ "ports": [{ "name": "grpc", "port": number }] }),
        )?;
    }
    let configuration = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "front" }, "data": { "nginx.conf": SHOP } });
    kubectl.feed("apply --filename=-", &configuration.to_string())?;
    let front = json!({
        "securityContext": { "runAsNonRoot": true, "runAsUser": 1000, "runAsGroup": 1000, "fsGroup": 1000 },
        "containers": [{
            "name": "server", "image": world.image("nginx:1")?, "args": ["-c", "/shop/nginx.conf"],
            "securityContext": { "readOnlyRootFilesystem": true, "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] } },
            "readinessProbe": { "httpGet": { "path": "/alive", "port": 8080, "httpHeaders": [{ "name": "Cookie", "value": "probe=yes" }] },
                "periodSeconds": 1, "timeoutSeconds": 10 },
            "volumeMounts": [{ "name": "shop", "mountPath": "/shop" }, { "name": "scratch", "mountPath": "/tmp" }],
        }],
        "volumes": [{ "name": "shop", "configMap": { "name": "front" } }, { "name": "scratch", "emptyDir": {} }],
    });
    let ports = json!({ "type": "LoadBalancer", "ports": [{ "name": "http", "port": 8088, "targetPort": 8080 }] });
    deployed(&kubectl, "front", 1, &front, &ports)?;

    // A customer who waits until the shop is open, and then buys.
    let open = "until wget -q -O - http://front:8088/alive; do sleep 1; done";
    let customer = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "customer" }, "spec": {
        "restartPolicy": "Never",
        "initContainers": [{ "name": "waits", "image": peer, "command": ["sh", "-c", open] }],
        "containers": [{ "name": "buys", "image": peer, "command": ["sh", "-c", "wget -q -O - http://front:8088/catalogue http://front:8088/cart"] }],
    } });
    kubectl.feed("create --filename=-", &customer.to_string())?;
    kubectl.run("wait --for=jsonpath={.status.phase}=Succeeded pod/customer --timeout=180s")?;
    let bought = kubectl.run("logs customer")?;
    assert!(
        bought.contains("catalogue-") && bought.contains("cart-"),
        "{bought}"
    );

    let address = eventually("the shop has an address", || {
        let address = kubectl
            .run("get service front --output=jsonpath={.status.loadBalancer.ingress[0].ip}")?;
        if address.is_empty() {
            Err("none yet".into())
        } else {
            Ok(address)
        }
    })?;
    eventually("it is reached from outside", || {
        let response = run(
            "busybox",
            &[
                "wget",
                "-q",
                "-O",
                "-",
                &format!("http://{address}:8088/cart"),
            ],
            None,
        )?;
        if response.stdout.contains("cart-") {
            Ok(())
        } else {
            Err(format!("{response:?}").into())
        }
    })?;
    kubectl.run("delete deployment,service --all").map(drop)
}
