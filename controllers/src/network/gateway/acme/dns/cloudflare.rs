//! TXT records by version 4 of Cloudflare's API, with an API token.

use std::time::Duration;

use http::{HeaderValue, Method, header};
use keelson_process::BoxError;
use serde_json::{Value, json};

use super::{TTL, candidates};
use crate::network::gateway::acme::credentials::{Credentials, is_https};
use crate::network::gateway::acme::http::{Http, Rejection};
use crate::network::gateway::acme::record::Txt;

const URL: &str = "https://api.cloudflare.com/client/v4";
/// Cloudflare allows 1,200 requests in five minutes, and then blocks all of the user's.
const BETWEEN_REQUESTS: Duration = Duration::from_millis(300);

/// Jobs take turns at the API, so that no tenant's hosts can get it blocked.
#[derive(Default)]
pub struct Pace(tokio::sync::Mutex<()>);

pub struct Token {
    url: String,
    ca: Option<String>,
    authorization: HeaderValue,
    /// What messages call it.
    title: String,
}

pub struct Zone<'a> {
    token: &'a Token,
    pace: &'a Pace,
    http: Http,
    id: String,
    pub name_servers: Vec<String>,
}

impl Token {
    pub fn read(secret: &Credentials) -> Result<Token, String> {
        let url = Some(secret.get("cloudflare-url").unwrap_or(URL)).filter(|url| is_https(url));
        let url = url.ok_or_else(|| secret.mistake("cloudflare-url must begin with https://"))?;
        let mut authorization =
            HeaderValue::try_from(format!("Bearer {}", secret.require("cloudflare-token")?))
                .map_err(|_| secret.mistake("cloudflare-token must be one line"))?;
        authorization.set_sensitive(true);
        Ok(Token {
            url: url.trim_end_matches('/').to_owned(),
            ca: secret.get("ca.crt").map(str::to_owned),
            authorization,
            title: format!(
                "Cloudflare, with the token of the Secret {},",
                secret.meta.key
            ),
        })
    }

    pub async fn zone<'a>(&'a self, domain: &str, pace: &'a Pace) -> Result<Zone<'a>, BoxError> {
        let http = Http::new(self.ca.as_deref())?;
        let mut zone = Zone {
            token: self,
            pace,
            http,
            id: String::new(),
            name_servers: Vec::new(),
        };
        for name in candidates(domain).filter(|name| name.contains('.')) {
            let zones = zone
                .call(Method::GET, &format!("/zones?name={name}"), None)
                .await?;
            // A domain that moves between accounts has a zone in each.
            let named = zones
                .as_array()
                .into_iter()
                .flatten()
                .filter(|it| it["name"] == name);
            if let Some(found) = named.min_by_key(|it| it["status"] != "active") {
                zone.id = id(found)?.to_owned();
                zone.name_servers =
                    serde_json::from_value(found["name_servers"].clone()).unwrap_or_default();
                return Ok(zone);
            }
        }
        Err(format!(
            "{} shows no zone for {domain}. The token needs Zone Read and DNS Edit there",
            self.title
        )
        .into())
    }
}

impl Zone<'_> {
    pub async fn add(&self, txt: &Txt) -> Result<(), BoxError> {
        if self.find(txt).await?.is_empty() {
            let record = json!({ "type": "TXT", "name": txt.name, "content": format!("\"{}\"", txt.value), "ttl": TTL });
            self.call(
                Method::POST,
                &format!("/zones/{}/dns_records", self.id),
                Some(record),
            )
            .await?;
        }
        Ok(())
    }

    /// Deletes a TXT record. It is looked up by its value, because the response with its ID may
    /// have been lost.
    pub async fn remove(&self, txt: &Txt) -> Result<(), BoxError> {
        for record in self.find(txt).await? {
            self.call(
                Method::DELETE,
                &format!("/zones/{}/dns_records/{}", self.id, id(&record)?),
                None,
            )
            .await?;
        }
        Ok(())
    }

    async fn find(&self, Txt { name, value, .. }: &Txt) -> Result<Vec<Value>, BoxError> {
        let path = format!(
            "/zones/{}/dns_records?type=TXT&name.exact={name}&content.contains={value}",
            self.id
        );
        let mut records: Vec<Value> =
            serde_json::from_value(self.call(Method::GET, &path, None).await?)?;
        // Nothing else may be deleted, whatever the API makes of the filters.
        let has_value = |record: &Value| {
            record["content"]
                .as_str()
                .is_some_and(|it| it.trim_matches('"') == value)
        };
        records.retain(|record| {
            record["type"] == "TXT" && record["name"] == *name && has_value(record)
        });
        Ok(records)
    }

    /// Returns the response's `result`.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, BoxError> {
        let turn = self.pace.0.lock().await;
        tokio::time::sleep(BETWEEN_REQUESTS).await;
        drop(turn);
        let request = self
            .http
            .client
            .request(method, format!("{}{path}", self.token.url));
        let mut request = request.header(header::AUTHORIZATION, self.token.authorization.clone());
        if let Some(body) = body {
            request = request
                .header(header::CONTENT_TYPE, "application/json")
                .body(body.to_string());
        }
        let response = self.http.send(request.build()?).await?;
        let (status, mut body) = (
            response.status(),
            serde_json::from_slice::<Value>(response.body()).unwrap_or_default(),
        );
        if status.is_success() && body.is_object() && body["success"] != false {
            return Ok(body["result"].take());
        }
        let mut why = format!("{} responds with {status}", self.token.title);
        if let Some(message) = body["errors"][0]["message"].as_str() {
            why += &format!(": {message} ({})", body["errors"][0]["code"]);
        }
        // As text, unless it says when to come back: it is no reason to give up the ACME order.
        Err(match self.http.retry_after() {
            None => why.into(),
            retry_after => Rejection {
                status,
                problem: None,
                why,
                retry_after,
            }
            .into(),
        })
    }
}

/// It goes into a path.
fn id(object: &Value) -> Result<&str, BoxError> {
    let id = object["id"]
        .as_str()
        .filter(|id| !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric()));
    Ok(id.ok_or("Cloudflare's response has no valid ID")?)
}
