//! What is forgotten is forgotten in the copies that the cluster has made of it.

use keelson_harness::{Result, eventually};
use serde_json::json;

use super::{ADMIN, World, get, send};

const IN_TEMPLATE: &str = "Hn2TemplateMark6Rb";

pub fn are_forgotten(world: &World) -> Result<()> {
    let kubectl = world.namespace("copies")?;
    let api = &kubectl.api;
    let history = |of: &str| {
        get(
            api,
            ADMIN,
            &format!("/keelson/v1/history?all=true&secrets=true&limit=10000&{of}"),
        )
    };
    let forget = |of: &str| -> Result<()> {
        let response = send(
            api,
            ADMIN,
            "POST",
            &format!("/keelson/v1/history/forget?namespace=copies&{of}"),
            ("json", ""),
        )?;
        if response.starts_with("200") {
            Ok(())
        } else {
            Err(response.into())
        }
    };

    let pair = rcgen::generate_simple_self_signed(["shop.test".to_owned()])?;
    let data = json!({ "tls.crt": pair.cert.pem(), "tls.key": pair.signing_key.serialize_pem() });
    let secret =
        json!({ "metadata": { "name": "tls" }, "type": "kubernetes.io/tls", "stringData": data });
    let secret = api.call("POST", "/api/v1/namespaces/copies/secrets", Some(&secret))?;
    let key = secret["data"]["tls.key"].as_str().ok_or("a key")?;
    kubectl.run("create ingress web --rule=shop.test/*=web:80,tls=tls")?;
    eventually("the gateways have a copy", || {
        match history("resource=secrets&namespace=kube-system")?.contains(key) {
            true => Ok(()),
            false => Err("not yet".into()),
        }
    })?;
    kubectl.run("delete ingress/web secret/tls")?;
    forget("resource=secrets&name=tls")?;
    assert!(
        !history("resource=secrets")?.contains(key),
        "the history has the key"
    );

    for name in ["web", "web-other"] {
        let container =
            json!({ "name": "c", "image": "none", "args": [format!("{name}={IN_TEMPLATE}")] });
        let (labels, spec) = (
            json!({ "app": name }),
            json!({ "containers": [container], "nodeSelector": { "no": "node" } }),
        );
        let spec = json!({ "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": spec } });
        let deployment = json!({ "metadata": { "name": name }, "spec": spec });
        api.call(
            "POST",
            "/apis/apps/v1/namespaces/copies/deployments",
            Some(&deployment),
        )?;
    }
    let until_pods = |count: usize| {
        eventually("the pods come or go", || {
            let pods = kubectl.get("pods")?;
            if pods["items"].as_array().map(Vec::len) == Some(count) {
                Ok(())
            } else {
                Err(pods.to_string().into())
            }
        })
    };
    until_pods(2)?;
    kubectl.run("delete deployments --all")?;
    until_pods(0)?;
    forget("group=apps&resource=deployments&name=web")?;
    assert!(
        !history("namespace=copies")?.contains(&format!("web={IN_TEMPLATE}")),
        "the history has the template"
    );
    assert!(
        history("resource=pods&namespace=copies")?.contains(&format!("web-other={IN_TEMPLATE}"))
    );
    Ok(())
}
