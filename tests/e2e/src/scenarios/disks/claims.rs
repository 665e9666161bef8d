//! A host that two namespaces want, for a check that it stays with the first whatever happens to
//! the machine.

use std::net::TcpStream;

use keelson_harness::{Machine, Result, eventually, exchange};
use serde_json::{Value, json};

use crate::scenarios::operations::call;

const CONTESTED: &str = "shop.test";
const RIVALS_OWN: &str = "rival.test";

/// Its path is the name of its namespace. It has no backend, so a request that finds its rule
/// gets 503.
fn ingress(namespace: &str, hosts: &[&str]) -> Value {
    let backend = json!({ "service": { "name": "none", "port": { "number": 80 } } });
    let paths =
        json!([{ "path": format!("/{namespace}"), "pathType": "Prefix", "backend": backend }]);
    let rules = hosts
        .iter()
        .map(|host| json!({ "host": host, "http": { "paths": paths } }));
    json!({ "metadata": { "name": "web" }, "spec": { "rules": Value::from_iter(rules) } })
}

/// The rival's Ingress is the older one and the first by name, and is edited to name the host after
/// the owner's has it.
pub fn contest(machine: &Machine) -> Result<()> {
    let ingresses =
        |namespace| format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses");
    for (namespace, host) in [("a-rival", "earlier.test"), ("owner", CONTESTED)] {
        call(
            machine,
            "POST",
            "/api/v1/namespaces",
            Some(json!({ "metadata": { "name": namespace } })),
        )?;
        call(
            machine,
            "POST",
            &ingresses(namespace),
            Some(ingress(namespace, &[host])),
        )?;
    }
    let edited = ingress("a-rival", &[CONTESTED, RIVALS_OWN]);
    call(
        machine,
        "PATCH",
        &format!("{}/web", ingresses("a-rival")),
        Some(edited),
    )
    .map(drop)
}

pub fn check(machine: &Machine) -> Result<()> {
    let get = |host, path| {
        machine.within(|| {
            Ok(exchange(
                TcpStream::connect("127.0.0.1:80")?,
                "GET",
                path,
                &[("Host", host)],
                b"",
            )?
            .code)
        })
    };
    eventually("the gateway has the rival's edit", || {
        match get(RIVALS_OWN, "/a-rival")? {
            503 => Ok(()),
            code => Err(code.to_string().into()),
        }
    })?;
    match (get(CONTESTED, "/owner")?, get(CONTESTED, "/a-rival")?) {
        (503, 404) => Ok(()),
        codes => {
            Err(format!("the owner's and the rival's path of {CONTESTED} get {codes:?}").into())
        }
    }
}
