//! What others need to check service-account tokens themselves (OpenID Connect Discovery 1.0, as
//! upstream publishes it).

use std::net::SocketAddr;

use apiserver_pipeline::Pipeline;
use http::header;
use serde_json::{Value, json};

use crate::messages::message;
use crate::messages::message::{Build, Response};
use crate::table::{OPENID_CONFIGURATION, OPENID_KEYS};

/// Keys change rarely.
const CACHED: &str = "public, max-age=3600";

/// None: another path, or no tokens are checked here.
pub(crate) fn respond(path: &str, pipeline: &Pipeline) -> Option<Response> {
    let verifier = pipeline.authenticator.service_accounts()?;
    let (content_type, document) = match path {
        OPENID_CONFIGURATION => {
            let settings = &pipeline.settings;
            let address = SocketAddr::new(settings.advertise_address, settings.secure_port);
            let algorithms = json!(verifier.algorithms());
            (
                "application/json",
                configuration(&settings.service_account_issuer, address, algorithms),
            )
        }
        OPENID_KEYS => ("application/jwk-set+json", verifier.key_set()),
        _ => return None,
    };
    Some(
        message::ok()
            .content_type(content_type)
            .header(header::CACHE_CONTROL, CACHED)
            .bytes(document.to_string()),
    )
}

fn configuration(issuer: &str, address: SocketAddr, algorithms: Value) -> Value {
    json!({
        "issuer": issuer,
        "jwks_uri": format!("https://{address}{OPENID_KEYS}"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": algorithms,
    })
}
