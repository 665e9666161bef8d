//! One request to an extender, and its response.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{Request, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use keelson_formats::host::without_brackets;
use keelson_process::identity::{TlsMaterial, Trust};
use keelson_process::{BoxError, send_request};
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde_json::Value;

const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// As Go's dialers wait.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// An extender's `tlsConfig`.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Tls {
    insecure: bool,
    server_name: String,
    ca_file: String,
    ca_data: String,
    cert_file: String,
    cert_data: String,
    key_file: String,
    key_data: String,
}

/// It may hold a key.
impl std::fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Tls").finish_non_exhaustive()
    }
}

impl Tls {
    fn material(&self) -> Result<TlsMaterial, BoxError> {
        let read = |data: &str, file: &str| -> Result<Vec<u8>, BoxError> {
            match (data, file) {
                ("", "") => Ok(Vec::new()),
                ("", file) => keelson_formats::text::read_bytes(file)
                    .map_err(|error| format!("cannot read {file}: {error}").into()),
                (data, _) => Ok(BASE64_STANDARD.decode(data)?),
            }
        };
        Ok(TlsMaterial {
            ca: read(&self.ca_data, &self.ca_file)?,
            certificate: read(&self.cert_data, &self.cert_file)?,
            key: read(&self.key_data, &self.key_file)?,
        })
    }
}

/// The code and the body of the response. As upstream has it, `enable_https` without a CA takes
/// whoever responds.
pub(super) async fn post(
    url: &str,
    tls: &Tls,
    enable_https: bool,
    body: &Value,
) -> Result<(u16, Bytes), BoxError> {
    let uri: Uri = url.parse()?;
    let host = without_brackets(uri.host().ok_or("the URL has no host")?);
    let is_secure = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    let request = Request::post(uri.path())
        .header(
            header::HOST,
            uri.authority().map_or(host, http::uri::Authority::as_str),
        )
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body.to_string())))?;
    let stream = keelson_process::dial(
        &format!("{}:{port}", uri.host().unwrap_or(host)),
        CONNECT_TIMEOUT,
    )
    .await?;
    let response = if is_secure {
        let material = tls.material()?;
        let trust = Trust {
            ca: material.ca.clone(),
            anybody: tls.insecure || (enable_https && material.ca.is_empty()),
        };
        let config =
            trust.client_config(Some(&material).filter(|own| !own.certificate.is_empty()))?;
        let name = ServerName::try_from(
            if tls.server_name.is_empty() {
                host
            } else {
                &tls.server_name
            }
            .to_owned(),
        )?;
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        send_request(connector.connect(name, stream).await?, request).await?
    } else {
        send_request(stream, request).await?
    };
    let code = response.status().as_u16();
    Ok((
        code,
        Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
            .collect()
            .await?
            .to_bytes(),
    ))
}

/// Go reads members whatever their case, and extenders are written in many languages.
pub(super) fn member<'a>(value: &'a Value, name: &str) -> &'a Value {
    let members = value.as_object().into_iter().flatten();
    members
        .into_iter()
        .find(|(key, _)| key.eq_ignore_ascii_case(name))
        .map_or(&Value::Null, |(_, value)| value)
}
