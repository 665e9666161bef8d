//! Waits until every API server works with the keys of a step.
//!
//! The API servers are asked themselves: a file on a server's disk does not show that its API
//! server has read it.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keelson_machine::cluster::Layout;
use keelson_membership::keys::{Encryption, Signing};
use keelson_terminal::{Error, Result, retry};
use serde_json::Value;
use sha2::{Digest, Sha256};
use x509_parser::pem::Pem;

use crate::store::api_servers;

const TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An API server shows the hash of its configuration once no write under the previous one is under
/// way.
pub async fn until_all_encrypt_as(layout: &Layout, encryption: &Encryption) -> Result<()> {
    let label = format!(
        "hash=\"sha256:{}\"",
        hex::encode(Sha256::digest(encryption.configuration()))
    );
    until_all(layout, "/metrics", &|metrics| metrics.contains(&label)).await
}

pub async fn until_all_sign_as(layout: &Layout, signing: &Signing) -> Result<()> {
    let wanted = key_ids(&signing.public_keys());
    let is_wanted = |text: &str| {
        let set: Value = serde_json::from_str(text).unwrap_or_default();
        set["keys"]
            .as_array()
            .is_some_and(|keys| keys.iter().map(|key| &key["kid"]).eq(&wanted))
    };
    until_all(layout, "/openid/v1/jwks", &is_wanted).await
}

/// The `kid` of each public key in a PEM text.
pub fn key_ids(public_keys: &str) -> Vec<String> {
    let blocks = Pem::iter_from_buffer(public_keys.as_bytes()).map_while(Result::ok);
    blocks
        .map(|block| URL_SAFE_NO_PAD.encode(Sha256::digest(block.contents)))
        .collect()
}

async fn until_all(layout: &Layout, path: &str, is_wanted: &dyn Fn(&str) -> bool) -> Result<()> {
    let checked = retry(TIMEOUT, POLL_INTERVAL, async || {
        check_all(layout, path, is_wanted).await
    })
    .await;
    let hint = "start that server, run `keelson upgrade` on it, or remove it with `keelson node remove`; \
                then run this command again, which goes on where it stopped";
    checked.map_err(|why| Error::new(why).hint(hint))
}

async fn check_all(
    layout: &Layout,
    path: &str,
    is_wanted: &dyn Fn(&str) -> bool,
) -> Result<(), String> {
    for (_, server) in api_servers::list(layout)
        .await
        .map_err(|error| error.to_string())?
    {
        let server = SocketAddr::new(server.address, server.ports().api);
        match get(layout, server, path).await {
            Ok(text) if is_wanted(&text) => {}
            Ok(_) => {
                return Err(format!(
                    "the API server at {server} does not use the cluster's present keys"
                ));
            }
            Err(error) => return Err(format!("cannot reach the API server at {server}: {error}")),
        }
    }
    Ok(())
}

async fn get(
    layout: &Layout,
    server: SocketAddr,
    path: &str,
) -> Result<String, keelson_process::BoxError> {
    let tls = layout.identity("operator").client_config()?;
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .timeout(REQUEST_TIMEOUT);
    let request = client
        .resolve("kubernetes", server)
        .build()?
        .get(format!("https://kubernetes:{}{path}", server.port()));
    Ok(request.send().await?.error_for_status()?.text().await?)
}
