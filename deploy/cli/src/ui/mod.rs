//! `keelson ui`: a read-only page on localhost, with the caller's own rights. Its files are in
//! `page`, as the browser gets them.
//!
//! The token is in the URL's fragment, which no server sees, and the page sends it in a header. A
//! cookie would also go to every other port of localhost, and with the requests of other sites.

mod allowed;
mod data;
mod disks;
mod live;
mod objects;

use clap::Args;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::{HeaderMap, Method, Request, StatusCode};
use keelson_remote::{Remote, keelson_path};
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output, platform, say};
use objects::Objects;
use serde_json::{Value, json};

use crate::loopback::{self, Listener, Response};

const SCRIPT: &str = "text/javascript; charset=utf-8";
const FILES: [(&str, &str, &str); 27] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("page/index.html"),
    ),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    (
        "/style.css",
        "text/css; charset=utf-8",
        include_str!("page/style.css"),
    ),
    ("/api.js", SCRIPT, include_str!("page/api.js")),
    ("/cluster.js", SCRIPT, include_str!("page/cluster.js")),
    ("/data.js", SCRIPT, include_str!("page/data.js")),
    ("/details.js", SCRIPT, include_str!("page/details.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/kinds.js", SCRIPT, include_str!("page/kinds.js")),
    ("/layout.js", SCRIPT, include_str!("page/layout.js")),
    ("/link.js", SCRIPT, include_str!("page/link.js")),
    ("/logs.js", SCRIPT, include_str!("page/logs.js")),
    ("/main.js", SCRIPT, include_str!("page/main.js")),
    ("/map.js", SCRIPT, include_str!("page/map.js")),
    ("/model.js", SCRIPT, include_str!("page/model.js")),
    ("/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/parts.js", SCRIPT, include_str!("page/parts.js")),
    ("/past.js", SCRIPT, include_str!("page/past.js")),
    ("/polled.js", SCRIPT, include_str!("page/polled.js")),
    ("/resources.js", SCRIPT, include_str!("page/resources.js")),
    ("/rows.js", SCRIPT, include_str!("page/rows.js")),
    ("/safety.js", SCRIPT, include_str!("page/safety.js")),
    ("/summary.js", SCRIPT, include_str!("page/summary.js")),
    ("/tabs.js", SCRIPT, include_str!("page/tabs.js")),
    ("/tiles.js", SCRIPT, include_str!("page/tiles.js")),
    ("/usage.js", SCRIPT, include_str!("page/usage.js")),
    ("/yaml.js", SCRIPT, include_str!("page/yaml.js")),
];
/// With Trusted Types and no policy for them, the browser refuses to make HTML of any string.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

/// Open a read-only web page on localhost: nodes, workloads, causes, traces, history and logs
#[derive(Args)]
#[group(id = "ui")]
pub struct Options {
    /// Port on 127.0.0.1 [default: any free one]
    #[arg(long)]
    port: Option<u16>,

    /// Only print the address, and open no browser
    #[arg(long)]
    no_browser: bool,
}

pub async fn ui(common: &keelson_remote::Options, options: &Options) -> Result<()> {
    let remote = Remote::connect(common).await?;
    let version: Value = remote.get("/version").await?;
    let listener = Listener::bind(options.port.unwrap_or(0)).await?;
    let url = format!("http://{}/#{}", listener.address, listener.token);
    match common.output {
        Format::Json => output::json(&json!({ "url": url }))?,
        Format::Text => {
            say!(
                "Open {url}\nWhoever has this address reads the cluster with your rights, until you press Ctrl-C."
            )
        }
    }
    let _launcher = if options.no_browser {
        None
    } else {
        platform::open_browser(&url)
    };
    let context = json!({ "version": version["gitVersion"], "chosen": common.namespace, "fallback": remote.namespace });
    let objects = Objects::new(&remote);
    let respond = async |request: Request<Incoming>| {
        let mut response = respond(&listener, &remote, &objects, &context, request).await;
        for (name, value) in HEADERS {
            response
                .headers_mut()
                .insert(name, HeaderValue::from_static(value));
        }
        response
    };
    tokio::select! {
        () = listener.serve(None, respond) => Err(Error::new("the local port has closed")),
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

async fn respond(
    listener: &Listener,
    remote: &Remote,
    objects: &Objects<'_>,
    context: &Value,
    request: Request<Incoming>,
) -> Response {
    let (path, query) = (
        request.uri().path(),
        request.uri().query().unwrap_or_default(),
    );
    if !allowed::is_from_the_page(request.headers()) {
        return loopback::failure(
            StatusCode::FORBIDDEN,
            "this port serves only its own page, at 127.0.0.1 or localhost",
        );
    }
    if request.method() != Method::GET {
        return loopback::failure(StatusCode::METHOD_NOT_ALLOWED, "the page is read-only");
    }
    if let Some((_, media_type, content)) = FILES.iter().find(|(name, ..)| *name == path) {
        return loopback::whole(StatusCode::OK, media_type, *content);
    }
    if !listener.has_token(request.headers()) {
        return loopback::failure(
            StatusCode::UNAUTHORIZED,
            "open the whole address that `keelson ui` has printed",
        );
    }
    let namespace = query.strip_prefix("namespace=").unwrap_or_default();
    let mut response = match path {
        "/context" => {
            return loopback::whole(StatusCode::OK, "application/json", context.to_string());
        }
        "/live" | "/data" if !allowed::is_namespace(namespace) => {
            return loopback::failure(StatusCode::BAD_REQUEST, "that is no namespace's name");
        }
        "/live" => live::watch(remote, namespace).await,
        "/data" => match data::report(remote, namespace).await {
            Ok(report) => loopback::whole(StatusCode::OK, "application/json", report.to_string()),
            Err(error) => loopback::failure(StatusCode::BAD_GATEWAY, error.to_string()),
        },
        // The other queries of this route return the machines' logs and configuration.
        "/machines" => {
            pass_on(
                remote,
                &keelson_path("machines", &[("query", r#""overview""#)]),
            )
            .await
        }
        "/disks" => disks::usage(remote, query.strip_prefix("nodes=").unwrap_or_default()).await,
        "/kinds" => objects.kinds().await,
        "/table" => objects.table(query).await,
        "/object" => objects.object(query).await,
        _ if allowed::is_read(path, query) => pass_on(remote, &format!("{path}?{query}")).await,
        _ => return loopback::failure(StatusCode::NOT_FOUND, "the page does not read that"),
    };
    // Whatever a pod has logged, it is not a document.
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    response
}

async fn pass_on(remote: &Remote, path: &str) -> Response {
    loopback::passed_on(
        remote
            .send(Method::GET, path, HeaderMap::new(), Vec::new())
            .await,
        &[],
    )
}
