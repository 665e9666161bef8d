//! The objects that hold a copy of the CA. The API servers and the controllers keep them current,
//! and a step waits for that.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::{Client, ListOptions};
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_machine::pki::Certificate;
use keelson_terminal::{Result, in_time};

const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(500);

/// Returns those that still have other CAs after a while. One tenant's webhook must not hold up a
/// rotation.
pub async fn behind(layout: &Layout, bundle: &str) -> Result<Vec<String>> {
    let (client, started) = (api::client(layout)?, Instant::now());
    loop {
        let mut copies = in_time("list the copies of the CA", TIMEOUT, all(&client)).await?;
        copies.retain(|copy| {
            own_names(&copy.pem) != own_names(bundle) && !own_names(&copy.pem).is_empty()
        });
        if copies.iter().all(|copy| copy.is_immutable) || started.elapsed() > TIMEOUT {
            let line = |Copy {
                            name, is_immutable, ..
                        }| {
                if is_immutable {
                    format!("{name} (immutable)")
                } else {
                    name
                }
            };
            return Ok(copies.into_iter().map(line).collect());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn own_names(pem: &str) -> Vec<String> {
    Certificate::all(pem)
        .into_iter()
        .map(|ca| ca.name)
        .filter(|name| name.starts_with("keelson-ca-"))
        .collect()
}

struct Copy {
    name: String,
    pem: String,
    is_immutable: bool,
}

async fn all(client: &Client) -> Result<Vec<Copy>, keelson_client::Error> {
    // Nothing is published in a namespace that is being deleted.
    let leaving = client
        .all::<Namespace>()
        .list(&ListOptions::fields("status.phase=Terminating"))
        .await?
        .items;
    let mut copies = Vec::new();
    let mut add = |kind: &str,
                   ObjectMeta {
                       namespace, name, ..
                   },
                   pem: String,
                   immutable: Option<bool>| {
        if !leaving
            .iter()
            .any(|leaving| leaving.metadata.name == namespace)
        {
            let name = format!(
                "{kind} {}/{}",
                namespace.unwrap_or_default(),
                name.unwrap_or_default()
            );
            copies.push(Copy {
                name,
                pem,
                is_immutable: immutable == Some(true),
            });
        }
    };
    for (selector, field) in [
        ("metadata.name=kube-root-ca.crt", "ca.crt"),
        (
            "metadata.namespace=kube-system,metadata.name=extension-apiserver-authentication",
            "client-ca-file",
        ),
        (
            "metadata.namespace=kube-public,metadata.name=cluster-info",
            "kubeconfig",
        ),
    ] {
        for map in client
            .all::<ConfigMap>()
            .list(&ListOptions::fields(selector))
            .await?
            .items
        {
            let text = map
                .data
                .unwrap_or_default()
                .remove(field)
                .unwrap_or_default();
            add(
                "ConfigMap",
                map.metadata,
                of_kubeconfig(&text).unwrap_or(text),
                map.immutable,
            );
        }
    }
    let tokens = ListOptions::fields("type=kubernetes.io/service-account-token");
    for secret in client.all::<Secret>().list(&tokens).await?.items {
        let pem = secret
            .data
            .unwrap_or_default()
            .remove("ca.crt")
            .unwrap_or_default()
            .0;
        add(
            "Secret",
            secret.metadata,
            String::from_utf8_lossy(&pem).into_owned(),
            secret.immutable,
        );
    }
    Ok(copies)
}

fn of_kubeconfig(text: &str) -> Option<String> {
    let parsed: serde_json::Value =
        keelson_formats::yaml::from_slice(text.as_bytes(), &Default::default()).ok()?;
    String::from_utf8(
        STANDARD
            .decode(parsed["clusters"][0]["cluster"]["certificate-authority-data"].as_str()?)
            .ok()?,
    )
    .ok()
}
