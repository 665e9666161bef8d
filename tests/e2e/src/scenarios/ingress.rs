//! Traffic gets in through the built-in gateway.

use std::net::TcpStream;

use keelson_harness::{Kubectl, Pebble, Result, Scenario, eventually, run};
use serde_json::{Value, json};

use super::World;
use super::asking::nodes;

pub const SCENARIOS: [Scenario<World>; 2] = [
    Scenario::alone("ingress-with-policies-and-acme", ingress),
    Scenario::alone("ingress-sign-on", sign_on),
];

const HOST: &str = "shop.test";

pub fn apply(kubectl: &Kubectl, version: &str, kind: &str, name: &str, spec: &Value) -> Result<()> {
    let object =
        json!({ "apiVersion": version, "kind": kind, "metadata": { "name": name }, "spec": spec });
    kubectl
        .feed("apply --filename=-", &object.to_string())
        .map(drop)
}

/// Prints the body, and then the status. `flags` are separated by blanks.
pub fn curl(node: &str, flags: &str) -> Result<String> {
    let resolve = format!("--resolve {HOST}:80:{node} --resolve {HOST}:443:{node}");
    let words =
        format!("--silent --noproxy * --max-time 20 --write-out %{{http_code}} {resolve} {flags}");
    Ok(run("curl", &words.split(' ').collect::<Vec<_>>(), None)?.stdout)
}

pub fn until(what: &str, wanted: &str, get: impl Fn() -> Result<String>) -> Result<()> {
    eventually(what, || {
        get().and_then(|got| {
            if got.contains(wanted) {
                Ok(())
            } else {
                Err(got.into())
            }
        })
    })
}

/// Waits until the gateway controller has removed all that it keeps in `kube-system`.
pub fn until_nothing_is_served(system: &Kubectl) -> Result<()> {
    eventually("nothing is left", || {
        match system.run("get services,secrets --selector=keelson.dev/gateway --output=name")? {
            left if left.is_empty() => Ok(()),
            left => Err(left.into()),
        }
    })
}

fn ingress(world: &mut World) -> Result<()> {
    let kubectl = world.namespace("ingress")?;
    let nodes = nodes(&kubectl)?;
    let on_all = |what, wanted, flags: &str| {
        nodes
            .iter()
            .try_for_each(|node| until(what, wanted, || curl(node, flags)))
    };
    let is_open = |node: &String| TcpStream::connect((node.as_str(), 80)).is_ok();
    assert!(
        !nodes.iter().any(is_open),
        "port 80 is taken although there is no Ingress"
    );

    kubectl.run(&format!(
        "create deployment web --image={}",
        world.image("nginx:1")?
    ))?;
    kubectl.run("expose deployment web --port=80")?;
    kubectl.run(&format!("create ingress web --rule={HOST}/*=web:80"))?;
    kubectl.run(
        "annotate ingress web nginx.ingress.kubernetes.io/proxy-connect-timeout=1 nginx.ingress.kubernetes.io/load-balance=ewma",
    )?;
    on_all("the page is served", "hello from version 1\n200", HOST)?;
    on_all(
        "another host is not",
        "404",
        &format!("--header Host:other.test {HOST}"),
    )?;
    let head = format!(
        "--head --http2-prior-knowledge --header Host:other.test --write-out exit=%{{exitcode}} {HOST}"
    );
    on_all("a response to HEAD has no body", "exit=0", &head)?;
    let addresses =
        || kubectl.run("get ingress web --output=jsonpath={.status.loadBalancer.ingress[*].ip}");
    until(
        "the Ingress has the nodes' addresses",
        &nodes.join(" "),
        addresses,
    )?;
    until(
        "the ignored annotation is reported",
        "UnsupportedAnnotation",
        || kubectl.run("get events"),
    )?;
    kubectl.run("annotate ingress web traefik.ingress.kubernetes.io/router.middlewares=login")?;
    on_all("a protection that cannot be given closes it", "503", HOST)?;
    let errors = || kubectl.run("get ingress web --output=jsonpath={..error}");
    until(
        "its status says so",
        "keelson.dev/UnsupportedProtection",
        errors,
    )?;
    kubectl.run("annotate ingress web keelson.dev/serve-unprotected=true")?;
    on_all("it is served anyway", "200", HOST)?;
    kubectl.run("annotate service web konghq.com/plugins=key")?;
    on_all("a protection of the Service closes it too", "503", HOST)?;
    until("an event says so", "On the Service web", || {
        kubectl.run("get events")
    })?;
    kubectl.run("annotate service web konghq.com/plugins-")?;

    // From the pod's own node too, and although connections are pooled.
    let policy = |spec: Value| {
        apply(
            &kubectl,
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "web",
            &spec,
        )
    };
    policy(json!({ "podSelector": {} }))?;
    on_all("the policy keeps the gateway out", "504", HOST)?;
    let gateway = json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": "kube-system" } },
        "podSelector": { "matchLabels": { "k8s-app": "keelson-gateway" } } });
    policy(json!({ "podSelector": {}, "ingress": [{ "from": [gateway] }] }))?;
    on_all("the policy admits the gateway", "200", HOST)?;

    let pebble = Pebble::start(&world.cluster.gateway()?, HOST, &nodes[0])?;
    let (system, root) = (kubectl.within("kube-system"), pebble.root_certificate());
    system.run(&format!(
        "create configmap keelson-acme {}",
        pebble.configmap_flags()
    ))?;
    kubectl.run("annotate ingress web keelson.dev/acme=true")?;
    on_all(
        "the certificate is served",
        "version 1\n200",
        &format!("--cacert {root} https://{HOST}/"),
    )?;
    on_all("HTTP redirects", "308", HOST)?;

    let as_node = "--as=system:node:node-2 --as-group=system:nodes";
    assert!(
        kubectl
            .refused(&format!("get secret web-tls {as_node}"), None)?
            .contains("Forbidden")
    );
    assert!(
        system
            .refused(&format!("get secrets {as_node}"), None)?
            .contains("Forbidden")
    );
    assert!(
        !system
            .run(&format!(
                "get secrets --selector=keelson.dev/gateway {as_node}"
            ))?
            .contains("account")
    );

    system.run("delete configmap keelson-acme")?;
    kubectl.run("delete ingress,networkpolicy,deployment,service web")?;
    eventually("the ports are given back", || {
        if nodes.iter().any(is_open) {
            Err("open".into())
        } else {
            Ok(())
        }
    })
}

/// `auth-url` and an ExternalName reach what the tenant's pods could, and a client certificate's CA
/// gets to the nodes.
fn sign_on(world: &mut World) -> Result<()> {
    let (shop, sso) = (
        world.namespace("sign-on-shop")?,
        world.namespace("sign-on-sso")?,
    );
    let nodes = nodes(&shop)?;
    let on_all = |what, wanted, flags: &str| {
        nodes
            .iter()
            .try_for_each(|node| until(what, wanted, || curl(node, flags)))
    };
    for (kubectl, name, image) in [(&shop, "web", "nginx:1"), (&sso, "auth", "nginx:2")] {
        kubectl.run(&format!(
            "create deployment {name} --image={}",
            world.image(image)?
        ))?;
        kubectl.run(&format!("expose deployment {name} --port=80"))?;
    }
    let annotate = |pair: &str| {
        shop.run(&format!(
            "annotate --overwrite ingress web nginx.ingress.kubernetes.io/{pair}"
        ))
    };
    let (auth, alias) = (
        "auth.sign-on-sso.svc.cluster.local",
        "--header Host:alias.test shop.test",
    );
    shop.run(&format!(
        "create service externalname alias --external-name={auth}"
    ))?;
    shop.run("create ingress alias --rule=alias.test/*=alias:80")?;
    shop.run(&format!(
        "create ingress web --rule={HOST}/*=web:80 --annotation=nginx.ingress.kubernetes.io/auth-url=http://{auth}/"
    ))?;
    let both = |what, of_web, of_alias| {
        on_all(what, of_web, HOST).and_then(|()| on_all(what, of_alias, alias))
    };
    both("both are served", "version 1\n200", "version 2\n200")?;

    let policy = |kubectl, spec: Value| {
        apply(
            kubectl,
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "own",
            &spec,
        )
    };
    let from = |name: &str| json!({ "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": name } } });
    policy(
        &sso,
        json!({ "podSelector": {}, "ingress": [{ "from": [from("sign-on-shop")] }] }),
    )?;
    both(
        "pooled connections are given up",
        "not admit the gateway",
        "not admit the gateway",
    )?;
    policy(
        &sso,
        json!({ "podSelector": {}, "ingress": [{ "from": [from("kube-system")] }] }),
    )?;
    both(
        "the gateway's own admission is not lent",
        "not admit the pods",
        "not admit the pods",
    )?;
    let why = || {
        let words = ["ingress/web", "--namespace=sign-on-shop"].map(str::to_owned);
        Ok(world
            .cluster
            .keelson("why", &words)
            .map_or_else(|error| error.to_string(), |output| output.stdout))
    };
    until("why names the cause", "does not admit", why)?;
    policy(
        &sso,
        json!({ "podSelector": {}, "ingress": [{ "from": [from("kube-system"), from("sign-on-shop")] }] }),
    )?;
    both("the tenant is admitted", "version 1\n200", "version 2\n200")?;
    eventually("why has no cause left", || {
        why().and_then(|it| {
            if it.contains("does not admit") {
                Err(it.into())
            } else {
                Ok(())
            }
        })
    })?;
    policy(
        &shop,
        json!({ "podSelector": {}, "policyTypes": ["Egress"] }),
    )?;
    both(
        "the tenant's own policy holds",
        "keeps the pods",
        "keeps the pods",
    )?;
    shop.run("delete networkpolicy own")?;

    for (url, wanted) in [
        // The test's registry is outside the cluster, and wants a password.
        (
            format!("http://{}:5000/v2/", world.cluster.gateway()?),
            "401",
        ),
        (
            format!("https://{}:10250/healthz", nodes[0]),
            "a port of a node",
        ),
        ("http://localhost:10253/healthz".to_owned(), "loopback"),
        (format!("http://{}/", nodes[0]), "responded with 404"),
    ] {
        annotate(&format!("auth-url={url}"))?;
        on_all("the destination is checked", wanted, HOST)?;
    }

    let (directory, own) = (
        tempfile::tempdir()?,
        rcgen::generate_simple_self_signed(["ann".to_owned()])?,
    );
    let file = directory.path().join("ann.pem").display().to_string();
    std::fs::write(&file, own.cert.pem() + &own.signing_key.serialize_pem())?;
    annotate("auth-url- nginx.ingress.kubernetes.io/auth-tls-secret=ca")?;
    until(
        "the missing Secret is reported",
        "InvalidAuthSecret",
        || shop.run("get ingress web --output=jsonpath={..error}"),
    )?;
    shop.run_words(&[
        "create",
        "secret",
        "generic",
        "ca",
        &format!("--from-literal=ca.crt={}", own.cert.pem()),
    ])?;
    on_all(
        "a certificate is required",
        "400",
        &format!("--insecure https://{HOST}/"),
    )?;
    on_all(
        "the certificate gets in",
        "version 1\n200",
        &format!("--insecure --cert {file} https://{HOST}/"),
    )?;

    shop.run("delete ingress,deployment --all")?;
    sso.run("delete networkpolicy,deployment --all").map(drop)
}
