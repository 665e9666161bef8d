//! Fills Secrets of the type `kubernetes.io/service-account-token`, and deletes those whose account
//! is gone.

use apiserver_auth::authentication::LegacyClaims;
use apiserver_cluster::Cluster;
use apiserver_cluster::certificates::bundle;
use apiserver_cluster::request::Request;
use apiserver_validation::fields::{Fields, FieldsMut};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::write;

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

pub(super) async fn tend(
    cluster: &Cluster,
    about: Request,
    secret: Value,
) -> Result<(), StatusError> {
    let Some(issuer) = cluster.issuer() else {
        return Ok(());
    };
    let mut account = account_of(cluster, &secret);
    if account.is_none() {
        cluster.caught_up().await?;
        account = account_of(cluster, &secret);
    }
    let Some(account) = account else {
        return write::delete(cluster, about, &secret).await;
    };
    if secret.flag("immutable") == Some(true) {
        return Ok(());
    }
    let mut filled = secret.clone();
    meta::set_annotation(&mut filled, ACCOUNT_UID, meta::uid(&account));
    let data = filled.object("data");
    let is_new = data.text("ca.crt").is_empty();
    if let Some(authorities) = if is_new {
        bundle::own(cluster)
    } else {
        bundle::agreed(cluster)
    } {
        data.put("ca.crt", STANDARD.encode(authorities));
    }
    data.put_if_absent("namespace", STANDARD.encode(&about.namespace));
    if data.text("token").is_empty() {
        let token = issuer
            .sign(&json!(LegacyClaims::new(&account, &about.name)))
            .map_err(StatusError::internal)?;
        data.put("token", STANDARD.encode(token));
    }
    if filled == secret {
        Ok(())
    } else {
        write::update(cluster, about, &filled).await
    }
}

/// One that was made anew under the same name is another.
fn account_of(cluster: &Cluster, secret: &Value) -> Option<Value> {
    let name = meta::annotation(secret, ACCOUNT_NAME)?;
    let account = cluster
        .cached("", "serviceaccounts", meta::namespace(secret), name)?
        .value()
        .ok()?;
    meta::annotation(secret, ACCOUNT_UID)
        .is_none_or(|uid| uid.is_empty() || uid == meta::uid(&account))
        .then_some(account)
}
