//! The watches of all that the page shows, as one response: a browser opens only six connections to
//! a server.

use std::io;

use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream, StreamExt};
use hyper::{HeaderMap, Method, StatusCode};
use keelson_remote::Remote;
use serde_json::json;

use super::allowed::SHOWN;
use crate::loopback::{self, Response};

const QUERY: &str =
    "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";

/// Whole lines, and None at the end of the watch.
type Lines = BoxStream<'static, Option<Bytes>>;

/// Ends with the first watch that does, and the page then begins anew. A resource that the caller
/// may not watch gets one line.
pub async fn watch(remote: &Remote, namespace: &str) -> Response {
    let mut watches: Vec<Lines> = Vec::new();
    for (root, resource, is_namespaced) in SHOWN {
        let within = if is_namespaced && !namespace.is_empty() {
            format!("/namespaces/{namespace}")
        } else {
            String::new()
        };
        match remote
            .send(
                Method::GET,
                &format!("{root}{within}/{resource}?{QUERY}"),
                HeaderMap::new(),
                Vec::new(),
            )
            .await
        {
            Ok(response) if response.status().is_success() => watches.push(lines(response)),
            Ok(response) if response.status() == StatusCode::FORBIDDEN => {
                let line = json!({ "type": "FORBIDDEN", "resource": resource }).to_string() + "\n";
                watches.push(
                    stream::iter([Some(line.into())])
                        .chain(stream::pending())
                        .boxed(),
                );
            }
            failed => return loopback::passed_on(failed, &[]),
        }
    }
    let merged =
        stream::select_all(watches).take_while(|lines| std::future::ready(lines.is_some()));
    loopback::streamed(merged.map(|lines| io::Result::Ok(lines.unwrap_or_default())))
}

fn lines(response: reqwest::Response) -> Lines {
    let whole = stream::unfold(
        (response, BytesMut::new()),
        |(mut response, mut rest)| async move {
            loop {
                let chunk = response.chunk().await.ok()??;
                let Some(end) = chunk.iter().rposition(|byte| *byte == b'\n') else {
                    rest.extend_from_slice(&chunk);
                    continue;
                };
                rest.extend_from_slice(&chunk[..=end]);
                return Some((
                    Some(rest.freeze()),
                    (response, BytesMut::from(&chunk[end + 1..])),
                ));
            }
        },
    );
    whole.chain(stream::iter([None])).boxed()
}
