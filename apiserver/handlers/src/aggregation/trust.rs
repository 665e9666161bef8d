//! What extension API servers believe: the ConfigMap from which they learn the CAs of clients and
//! of the front proxy.

use apiserver_cluster::Cluster;
use apiserver_cluster::certificates::bundle;
use apiserver_cluster::request::Request;
use apiserver_cluster::settings::Trusted;
use apiserver_registry::Verb;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::identity;

const NAMESPACE: &str = bundle::CONFIG_MAP.0;
const NAME: &str = bundle::CONFIG_MAP.1;

/// Puts right what is not.
pub async fn publish(cluster: &Cluster) -> Result<(), StatusError> {
    let data = data(&cluster.settings().trusted).map_err(StatusError::internal)?;
    let Some(kind) = cluster.registry().served_resource("", "configmaps") else {
        return Ok(());
    };
    let present = cluster
        .cached("", "configmaps", NAMESPACE, NAME)
        .map(|entry| entry.value())
        .transpose()?;
    match present {
        Some(present) if *present.sub("data") == data => Ok(()),
        Some(_) => {
            let change = |map: &mut Value| {
                map.put("data", data.clone());
                Ok(())
            };
            let request = Request::own(Verb::Update, &kind, NAMESPACE, NAME);
            cluster
                .modify(&request, &kind, NAMESPACE, NAME, change)
                .await
                .map(drop)
        }
        None => {
            let map = json!({ "metadata": { "name": NAME }, "data": data });
            match cluster
                .call(Request::to_create(&kind, NAMESPACE, NAME, &map))
                .await
            {
                Err(error) if !error.is_already_exists() => Err(error),
                _ => Ok(()),
            }
        }
    }
}

fn data(trusted: &Trusted) -> std::io::Result<Value> {
    let list = |names: &[&str]| json!(names).to_string();
    let mut data = json!({ bundle::FIELD: keelson_formats::text::read(&trusted.clients)? });
    if let Some(proxies) = &trusted.proxies {
        let names: Vec<&str> = trusted.proxy_names.iter().map(String::as_str).collect();
        for (key, value) in [
            ("requestheader-allowed-names", list(&names)),
            (
                "requestheader-client-ca-file",
                keelson_formats::text::read(proxies)?,
            ),
            (
                "requestheader-extra-headers-prefix",
                list(&[identity::EXTRA]),
            ),
            ("requestheader-group-headers", list(&[identity::GROUP])),
            ("requestheader-uid-headers", list(&[identity::UID])),
            ("requestheader-username-headers", list(&[identity::USER])),
        ] {
            data[key] = value.into();
        }
    }
    Ok(data)
}
