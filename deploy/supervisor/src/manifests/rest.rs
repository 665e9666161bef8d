//! This server's REST API, which has the discovery and the server-side apply that the components'
//! gRPC client lacks.

use std::collections::HashMap;
use std::time::Duration;

use keelson_machine::api;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Rest {
    client: reqwest::Client,
    server: String,
    pub manager: String,
    /// The APIResourceList of each group version's path.
    discovery: HashMap<String, Value>,
}

impl Rest {
    /// Fails if the API server is not ready, which is no fault of a manifest.
    pub async fn connect(layout: &Layout, cluster: &Cluster, manager: String) -> Result<Self> {
        let failed =
            |error: &dyn std::fmt::Display| Error::tried("use the operator's certificate", error);

        let tls = layout
            .identity("operator")
            .load()
            .and_then(|material| material.client_config());
        let builder = api::https(tls.map_err(|error| failed(&error))?);
        let client = builder
            .timeout(TIMEOUT)
            .build()
            .map_err(|error| failed(&error))?;
        let server = format!("https://127.0.0.1:{}", cluster.ports().api);
        let rest = Self {
            client,
            server,
            manager,
            discovery: HashMap::new(),
        };
        rest.get("/readyz").await.map(|_| rest)
    }

    async fn send(
        &self,
        method: &Method,
        path: &str,
        query: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value)> {
        let failed = |error| Error::new(format!("{method} {path}: {error}"));
        let mut request = self
            .client
            .request(method.clone(), format!("{}{path}{query}", self.server));
        if let Some(body) = body {
            let media_type = if method == Method::PATCH {
                "application/apply-patch+yaml"
            } else {
                "application/json"
            };
            request = request
                .header("content-type", media_type)
                .body(body.to_string());
        }
        let response = request.send().await.map_err(failed)?;
        Ok((
            response.status(),
            serde_json::from_slice(&response.bytes().await.map_err(failed)?).unwrap_or_default(),
        ))
    }

    /// None for 404.
    async fn call(
        &self,
        method: Method,
        path: &str,
        query: &str,
        body: Option<&Value>,
    ) -> Result<Option<Value>> {
        outcome(&method, path, self.send(&method, path, query, body).await?)
    }

    pub async fn get(&self, path: &str) -> Result<Option<Value>> {
        self.call(Method::GET, path, "", None).await
    }

    pub async fn apply(&self, path: &str, object: &Value) -> Result<Value> {
        let query = format!(
            "?fieldManager={}&force=true&fieldValidation=Strict",
            self.manager
        );
        self.call(Method::PATCH, path, &query, Some(object))
            .await
            .map(Option::unwrap_or_default)
    }

    /// Changes nothing if other managers have given fields other values. Then it gives the causes
    /// of that conflict.
    pub async fn apply_without_force(
        &self,
        path: &str,
        object: &Value,
    ) -> Result<Result<Value, Vec<Value>>> {
        let query = format!("?fieldManager={}&fieldValidation=Strict", self.manager);
        match self
            .send(&Method::PATCH, path, &query, Some(object))
            .await?
        {
            (StatusCode::CONFLICT, status) => Ok(Err(status["details"]["causes"]
                .as_array()
                .cloned()
                .unwrap_or_default())),
            response => Ok(Ok(
                outcome(&Method::PATCH, path, response)?.unwrap_or_default()
            )),
        }
    }

    pub async fn delete(&self, path: &str, uid: &Value) -> Result<()> {
        let options = json!({ "apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background", "preconditions": { "uid": uid } });
        self.call(Method::DELETE, path, "", Some(&options))
            .await
            .map(drop)
    }

    /// The URL path of an object. One without a namespace is in `default`, if its kind has
    /// namespaces.
    pub async fn path_of(&mut self, object: &Value) -> Result<String> {
        let [version, kind] =
            ["apiVersion", "kind"].map(|field| object[field].as_str().unwrap_or_default());
        let base = match version.split_once('/') {
            Some((group, version)) => format!("/apis/{}/{}", segment(group), segment(version)),
            None => format!("/api/{}", segment(version)),
        };
        if !self.discovery.contains_key(&base) {
            self.discovery
                .insert(base.clone(), self.get(&base).await?.unwrap_or_default());
        }
        let mut resources = self.discovery[&base]["resources"]
            .as_array()
            .into_iter()
            .flatten();
        let resource = resources.find(|it| {
            it["kind"] == kind && it["name"].as_str().is_some_and(|name| !name.contains('/'))
        });
        let resource = resource
            .ok_or_else(|| Error::new(format!("the cluster has no kind {kind} in {version}")))?;
        let namespace = object["metadata"]["namespace"]
            .as_str()
            .filter(|name| !name.is_empty())
            .unwrap_or("default");
        let scope = if resource["namespaced"] == true {
            format!("/namespaces/{}", segment(namespace))
        } else {
            String::new()
        };
        let [plural, name] = [&resource["name"], &object["metadata"]["name"]]
            .map(|text| segment(text.as_str().unwrap_or_default()));
        Ok(format!("{base}{scope}/{plural}/{name}"))
    }
}

fn outcome(
    method: &Method,
    path: &str,
    (status, body): (StatusCode, Value),
) -> Result<Option<Value>> {
    match status {
        StatusCode::NOT_FOUND if method != Method::PATCH => Ok(None),
        _ if status.is_success() => Ok(Some(body)),
        _ => Err(Error::new(format!(
            "{method} {path}: {}",
            body["message"].as_str().unwrap_or(status.as_str())
        ))),
    }
}

fn segment(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte);
    text.bytes()
        .map(|byte| {
            if is_plain(byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}
