//! An HTTP GET: any response from 200 to 399 is a success. Redirects on the same host are followed;
//! one that leads elsewhere is a success with a warning. Certificates are not verified. All as
//! upstream has it.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::HTTPGetAction;
use keelson_formats::host::without_brackets;
use keelson_process::identity::verifier;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};

use super::execution::Outcome;
use super::redirect;
use super::tcp::{connect, join};

/// What is read of a response's body, at most.
const BODY_LIMIT: usize = 10 * 1024;

/// A response's status code and the beginning of its body.
pub struct Reply {
    pub status: u16,
    pub body: Bytes,
    location: Option<String>,
}

/// What one request asks for.
struct Target {
    scheme: String,
    host: String,
    port: u16,
    path: String,
    /// The Host header, if it is not to follow from the target.
    named_host: Option<String>,
}

impl Target {
    fn url(&self) -> String {
        format!(
            "{}://{}{}",
            self.scheme,
            join(&self.host, self.port),
            self.path
        )
    }
}

pub async fn check(
    action: &HTTPGetAction,
    pod_ip: Option<IpAddr>,
    port: u16,
    timeout: Duration,
) -> Outcome {
    match get(
        action,
        pod_ip,
        port,
        timeout,
        concat!(
            "kube-probe/1.",
            keelson_formats::version::kubernetes_minor!()
        ),
    )
    .await
    {
        Ok(response) if (300..400).contains(&response.status) => {
            let body = String::from_utf8_lossy(&response.body);
            Outcome::Warning(format!("Probe terminated redirects, Response body: {body}"))
        }
        Ok(response) if (200..300).contains(&response.status) => Outcome::Success,
        Ok(response) => Outcome::Failure(format!(
            "HTTP probe failed with statuscode: {}",
            response.status
        )),
        Err(reason) => Outcome::Failure(reason),
    }
}

/// One GET as an `httpGet` action describes it. The error is worded as Go's client words it.
pub async fn get(
    action: &HTTPGetAction,
    pod_ip: Option<IpAddr>,
    port: u16,
    timeout: Duration,
    user_agent: &str,
) -> Result<Reply, String> {
    let host = action
        .host
        .clone()
        .filter(|host| !host.is_empty())
        .or(pod_ip.map(|ip| ip.to_string()));
    let host = host.ok_or_else(|| "the pod has no address".to_owned())?;
    let scheme = action
        .scheme
        .as_deref()
        .unwrap_or("HTTP")
        .to_ascii_lowercase();
    let path = action.path.as_deref().unwrap_or_default();
    let slash = if path.starts_with('/') { "" } else { "/" };
    let named_host = action
        .http_headers
        .iter()
        .flatten()
        .find(|header| header.name.eq_ignore_ascii_case("host"));
    let named_host = named_host.map(|header| header.value.clone());
    let target = Target {
        scheme,
        host,
        port,
        path: format!("{slash}{path}"),
        named_host,
    };
    let mut url = target.url();
    match tokio::time::timeout(
        timeout,
        follow(action, target, &mut url, timeout, user_agent),
    )
    .await
    {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(reason)) => Err(format!("Get \"{url}\": {reason}")),
        Err(_) => Err(format!(
            "Get \"{url}\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)"
        )),
    }
}

/// Asks until a response sends no further; `url` is where it stands.
async fn follow(
    action: &HTTPGetAction,
    mut target: Target,
    url: &mut String,
    timeout: Duration,
    user_agent: &str,
) -> Result<Reply, String> {
    let mut asked = 0;
    loop {
        let response = talk(action, &target, timeout, user_agent).await?;
        asked += 1;
        let location = response.location.as_deref();
        let next = match redirect::next(url, asked, response.status, location) {
            Ok(Some(next)) => next,
            Ok(None) => return Ok(response),
            Err(dead_end) => {
                *url = dead_end.location;
                return Err(dead_end.reason);
            }
        };
        // A Host header that was asked for goes along with relative redirects only.
        let relative = location.is_some_and(|location| url::Url::parse(location).is_err());
        let query = next
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        target = Target {
            scheme: next.scheme().to_owned(),
            host: without_brackets(next.host_str().unwrap_or_default()).to_owned(),
            port: next.port_or_known_default().unwrap_or(80),
            path: format!("{}{query}", next.path()),
            named_host: target.named_host.filter(|_| relative),
        };
        *url = next.into();
    }
}

async fn talk(
    action: &HTTPGetAction,
    target: &Target,
    timeout: Duration,
    user_agent: &str,
) -> Result<Reply, String> {
    let Target {
        scheme,
        host,
        port,
        path,
        named_host,
    } = target;
    let stream = connect(host, *port, timeout).await?;
    let mut request = Request::builder().method(Method::GET).uri(path);
    let mut has_agent = false;
    let mut has_accept = false;
    for header in action.http_headers.iter().flatten() {
        match header.name.to_ascii_lowercase().as_str() {
            "host" => {}
            name => {
                has_agent |= name == "user-agent";
                has_accept |= name == "accept";
                // An explicitly empty value takes the header away.
                if !header.value.is_empty() || !matches!(name, "user-agent" | "accept") {
                    request = request.header(&header.name, &header.value);
                }
            }
        }
    }
    if !has_agent {
        request = request.header("User-Agent", user_agent);
    }
    if !has_accept {
        request = request.header("Accept", "*/*");
    }
    let request = request
        .header(
            "Host",
            named_host.clone().unwrap_or_else(|| join(host, *port)),
        )
        .header("Connection", "close")
        .body(Empty::<Bytes>::new())
        .map_err(|error| error.to_string())?;
    if scheme == "https" {
        let name = ServerName::try_from(host.to_owned()).map_err(|error| error.to_string())?;
        let connector = tokio_rustls::TlsConnector::from(UNVERIFIED.clone());
        let stream = connector
            .connect(name, stream)
            .await
            .map_err(|error| error.to_string())?;
        exchange(stream, request).await
    } else {
        exchange(stream, request).await
    }
}

async fn exchange<S>(stream: S, request: Request<Empty<Bytes>>) -> Result<Reply, String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let text = |error: hyper::Error| {
        if error.is_incomplete_message() {
            "EOF".to_owned()
        } else {
            error.to_string()
        }
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(text)?;
    let driver = keelson_process::spawn(connection);
    let reply = async {
        let response = sender.send_request(request).await.map_err(text)?;
        let status = response.status().as_u16();
        let location = response.headers().get(http::header::LOCATION);
        let location = location
            .and_then(|location| location.to_str().ok())
            .map(str::to_owned);
        // A body that is longer than we read does not change the verdict.
        let body = Limited::new(response.into_body(), BODY_LIMIT)
            .collect()
            .await;
        Ok(Reply {
            status,
            location,
            body: body.map(|body| body.to_bytes()).unwrap_or_default(),
        })
    }
    .await;
    driver.abort();
    reply
}

/// A probe asks whether the container responds, not who it is.
static UNVERIFIED: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    let builder = keelson_tls::client()
        .dangerous()
        .with_custom_certificate_verifier(verifier::any_certificate());
    Arc::new(builder.with_no_client_auth())
});

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn listen() -> (TcpListener, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        (listener, port)
    }

    async fn check_at(port: u16, path: Option<&str>) -> Outcome {
        let action = HTTPGetAction {
            path: path.map(str::to_owned),
            ..HTTPGetAction::default()
        };
        check(
            &action,
            Some([127, 0, 0, 1].into()),
            port,
            Duration::from_secs(5),
        )
        .await
    }

    /// Returns the request.
    async fn respond(listener: &TcpListener, response: &str) -> String {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let mut request = vec![0; 4096];
        let length = stream.read(&mut request).await.expect("a request");
        stream
            .write_all(response.as_bytes())
            .await
            .expect("a response");
        String::from_utf8_lossy(&request[..length]).into_owned()
    }

    async fn probe(response: &str) -> (Outcome, String) {
        let (listener, port) = listen().await;
        tokio::join!(
            check_at(port, Some("healthz?full")),
            respond(&listener, response)
        )
    }

    #[tokio::test]
    async fn the_status_code_is_the_result() {
        let (outcome, request) = probe("HTTP/1.1 204 No Content\r\n\r\n").await;
        assert_eq!(outcome, Outcome::Success);
        assert!(
            request.starts_with("GET /healthz?full HTTP/1.1\r\n"),
            "{request}"
        );
        assert!(
            request
                .to_lowercase()
                .contains("user-agent: kube-probe/1.37"),
            "{request}"
        );
        let (outcome, _) = probe(
            "HTTP/1.1 302 Found\r\nLocation: http://example.com/\r\nContent-Length: 3\r\n\r\nbye",
        )
        .await;
        assert_eq!(
            outcome,
            Outcome::Warning("Probe terminated redirects, Response body: bye".to_owned())
        );
        let (outcome, _) = probe("HTTP/1.1 500 Oops\r\nContent-Length: 0\r\n\r\n").await;
        assert_eq!(
            outcome,
            Outcome::Failure("HTTP probe failed with statuscode: 500".to_owned())
        );
    }

    #[tokio::test]
    async fn a_redirect_on_the_same_host_is_followed() {
        let (listener, port) = listen().await;
        let server = async {
            let first = respond(
                &listener,
                "HTTP/1.1 302 Found\r\nLocation: /b?c\r\nContent-Length: 0\r\n\r\n",
            )
            .await;
            [
                first,
                respond(&listener, "HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n").await,
            ]
        };
        let (outcome, requests) = tokio::join!(check_at(port, Some("/a")), server);
        assert_eq!(
            outcome,
            Outcome::Failure("HTTP probe failed with statuscode: 503".to_owned())
        );
        assert_eq!(
            requests.each_ref().map(|it| it.lines().next()),
            [Some("GET /a HTTP/1.1"), Some("GET /b?c HTTP/1.1")]
        );
    }

    #[tokio::test]
    async fn a_closed_port_is_named() {
        let (listener, port) = listen().await;
        drop(listener);
        let outcome = check_at(port, None).await;
        let want = format!(
            "Get \"http://127.0.0.1:{port}/\": dial tcp 127.0.0.1:{port}: connect: connection refused"
        );
        assert_eq!(outcome, Outcome::Failure(want));
    }
}
