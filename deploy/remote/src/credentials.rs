//! A connection with the credentials of a kubeconfig's user: a certificate, a token, a password, or
//! what a plugin prints.

use std::io::IsTerminal;
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_formats::host::without_brackets;
use keelson_formats::kubeconfig::{Context, User};
use keelson_terminal::{Error, Result, in_time};
use keelson_tls::{TlsMaterial, Trust};
use reqwest::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Client, Method, Proxy, RequestBuilder, Url};
use serde_json::{Value, json};

use crate::explained;

pub const USER_AGENT: &str = concat!("keelson/", keelson_formats::version::number!());
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A person may have to log in with a browser meanwhile.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Session {
    client: Client,
    /// Without a slash at its end.
    server: String,
    headers: HeaderMap,
}

impl Session {
    pub async fn open(context: &Context) -> Result<Session> {
        let Context { cluster, user, .. } = context;
        let ca = cluster.ca().map_err(explained)?.unwrap_or_default();
        let issued = run_plugin(context, &ca).await?;
        let pem = |field: &str| text(&issued, field).map(|text| text.as_bytes().to_vec());
        let pair = match pem("clientCertificateData").zip(pem("clientKeyData")) {
            Some(pair) => Some(pair),
            None => user
                .certificate()
                .map_err(explained)?
                .zip(user.key().map_err(explained)?),
        };
        let identity = pair.map(|(certificate, key)| TlsMaterial {
            ca: Vec::new(),
            certificate,
            key,
        });
        let trust = Trust {
            ca,
            anybody: cluster.insecure_skip_tls_verify,
        };
        let tls = trust.client_config(identity.as_ref());
        let mut builder = Client::builder()
            .tls_backend_preconfigured(
                tls.map_err(|error| Error::tried("use the kubeconfig's certificates", error))?,
            )
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .user_agent(USER_AGENT);

        let unusable = |error: &dyn std::fmt::Display| {
            Error::tried(format!("use the server {:?}", cluster.server), error)
        };
        let mut url = Url::parse(&cluster.server).map_err(|error| unusable(&error))?;
        let host = without_brackets(url.host_str().unwrap_or_default()).to_owned();
        let is_loopback = host == "localhost"
            || host
                .parse()
                .is_ok_and(|address: std::net::IpAddr| address.is_loopback());
        builder = match given(&cluster.proxy_url) {
            Some(proxy) => builder
                .proxy(Proxy::all(proxy).map_err(|error| Error::tried("use proxy-url", error))?),
            // As for kubectl, HTTPS_PROXY is not for this machine.
            None if is_loopback => builder.no_proxy(),
            None => builder,
        };
        if let Some(name) = given(&cluster.tls_server_name).filter(|name| *name != host) {
            let addresses = url
                .socket_addrs(|| None)
                .map_err(|error| unusable(&error))?;
            url.set_host(Some(name)).map_err(|error| unusable(&error))?;
            if url.domain().is_none() || !cluster.proxy_url.is_empty() {
                return Err(unusable(
                    &"tls-server-name must be a DNS name, and cannot be used with proxy-url",
                ));
            }
            builder = builder.no_proxy().resolve_to_addrs(name, &addresses);
        }
        let client = builder.build().map_err(|error| unusable(&error))?;
        Ok(Session {
            client,
            server: url.as_str().trim_end_matches('/').to_owned(),
            headers: headers(user, &issued)?,
        })
    }

    /// Whether opening it again may come to other credentials.
    pub fn can_renew(context: &Context) -> bool {
        context.user.exec.is_object() || !context.user.token_file.as_os_str().is_empty()
    }

    pub fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client
            .request(method, format!("{}{path}", self.server))
            .headers(self.headers.clone())
    }
}

fn headers(user: &User, issued: &Value) -> Result<HeaderMap> {
    let value = |text: &str| {
        HeaderValue::from_bytes(text.as_bytes())
            .map_err(|_| Error::new("the kubeconfig's user has a control character"))
    };
    let own = user.bearer_token().map_err(explained)?;
    let token = own
        .as_deref()
        .or(text(issued, "token"))
        .or(text(&user.auth_provider["config"], "id-token"));
    let bearer = token.map(|token| format!("Bearer {token}"));
    let mut headers = HeaderMap::new();
    if let Some(authorization) = bearer.or_else(|| user.basic_authorization()) {
        let mut authorization = value(&authorization)?;
        authorization.set_sensitive(true);
        headers.insert(AUTHORIZATION, authorization);
    }
    if let Some(name) = given(&user.as_user) {
        headers.insert("impersonate-user", value(name)?);
        for group in &user.as_groups {
            headers.append("impersonate-group", value(group)?);
        }
    }
    Ok(headers)
}

/// The status of the ExecCredential that the user's plugin prints, or null without a plugin.
async fn run_plugin(context: &Context, ca: &[u8]) -> Result<Value> {
    let exec = &context.user.exec;
    let Some(binary) = text(exec, "command") else {
        return Ok(Value::Null);
    };
    let is_interactive = exec["interactiveMode"] != "Never" && std::io::stdin().is_terminal();
    let mut info = json!({ "apiVersion": exec["apiVersion"], "kind": "ExecCredential", "spec": { "interactive": is_interactive } });
    if exec["provideClusterInfo"] == true {
        info["spec"]["cluster"] = json!({ "server": context.cluster.server, "certificate-authority-data": STANDARD.encode(ca) });
    }
    let list = |field: &str| exec[field].as_array().into_iter().flatten();
    let mut command = tokio::process::Command::new(binary);
    command
        .args(list("args").filter_map(Value::as_str))
        .envs(
            list("env")
                .filter_map(|variable| variable["name"].as_str().zip(variable["value"].as_str())),
        )
        .env("KUBERNETES_EXEC_INFO", info.to_string())
        .stdin(if is_interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    let what = format!("run the credential plugin {binary}");
    let running = async { command.spawn()?.wait_with_output().await };
    let output = in_time(&what, PLUGIN_TIMEOUT, running).await;
    let output =
        output.map_err(|error| error.quoting(text(exec, "installHint").unwrap_or_default()))?;
    if !output.status.success() {
        return Err(Error::tried(what, output.status));
    }
    let mut credential: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    match credential
        .get_mut("status")
        .filter(|status| status.is_object())
    {
        Some(status) => Ok(status.take()),
        None => Err(Error::tried(
            what,
            "it printed no ExecCredential with a status",
        )),
    }
}

fn text<'a>(entry: &'a Value, field: &str) -> Option<&'a str> {
    entry[field].as_str().and_then(given)
}

/// An empty string is as good as none.
fn given(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn context(user: Value) -> Context {
        Context {
            user: serde_json::from_value(user).expect("a user"),
            ..Context::default()
        }
    }

    #[tokio::test]
    async fn a_plugin_gets_its_arguments_and_its_token_is_sent() -> Result<()> {
        let script = r#"case $KUBERNETES_EXEC_INFO in *ExecCredential*) echo "{\"status\": {\"token\": \"$0-$WHO\"}}";; esac"#;
        let exec = json!({ "command": "sh", "args": ["-c", script, "t"], "env": [{ "name": "WHO", "value": "me" }] });
        let context = context(json!({ "exec": exec }));
        let issued = run_plugin(&context, b"").await?;
        assert_eq!(
            headers(&context.user, &issued)?[AUTHORIZATION],
            "Bearer t-me"
        );
        Ok(())
    }

    #[tokio::test]
    async fn a_plugin_that_fails_is_named() {
        for command in ["false", "true", "/no/such/plugin"] {
            let failure = run_plugin(&context(json!({ "exec": { "command": command } })), b"")
                .await
                .expect_err(command);
            assert!(failure.to_string().contains(command), "{failure}");
        }
    }
}
