//! `/openapi/v2` and `/openapi/v3`: the published schemas, for client-side validation and
//! `kubectl explain`.
//!
//! Documents are made on first demand, aside from the workers, and kept compressed.

use std::io::Read as _;
use std::sync::Arc;

use apiserver_registry::{Kind, Kinds, Verb};
use apiserver_schema::openapi::{
    Custom, Document, Documents, Foreign, Served, Subresource, V2_PROTOBUF, V2_PROTOBUF_RESPONSE,
};
use http::{StatusCode, header};
use keelson_process::spawn_blocking;

use crate::messages::message;
use crate::messages::message::{Body, Build, Head, Response};

/// How much of a document is inflated at a time, for a client that does not accept gzip.
const CHUNK_BYTES: usize = 64 << 10;

/// What has not changed since the last ones is taken from them.
pub(crate) fn documents(kinds: &Kinds, version: &str, last: Option<&Documents>) -> Documents {
    let own = kinds
        .iter()
        .filter(|kind| kinds.extension(&kind.group, &kind.version).is_none());
    let others = kinds.extensions.iter().map(|extension| Foreign {
        base_path: format!("apis/{}/{}", extension.group, extension.version),
        v2: extension.openapi_v2.clone(),
        v3_query: extension.openapi_v3.clone(),
    });
    Documents::merged(
        own.map(|kind| resource(kind)).collect(),
        others.collect(),
        version,
        last,
    )
}

fn names(verbs: &[Verb]) -> Vec<String> {
    verbs.iter().map(|verb| verb.name().to_owned()).collect()
}

fn resource(kind: &Kind) -> Served {
    let subresources = kind.subresources.iter().map(|subresource| {
        let (group, version, name) = kind.shown_at(subresource.name);
        Subresource {
            name: subresource.name.to_owned(),
            group: group.to_owned(),
            version: version.to_owned(),
            kind: name.to_owned(),
            verbs: names(subresource.verbs),
        }
    });
    Served {
        group: kind.group.to_string(),
        version: kind.version.to_string(),
        kind: kind.kind.to_string(),
        resource: kind.resource.to_string(),
        namespaced: kind.namespaced(),
        verbs: names(kind.shown_verbs()),
        subresources: subresources.collect(),
        custom: kind.form.as_ref().map(|form| Custom {
            list_kind: kind.list_kind.to_string(),
            schema: Arc::new(form.reader()),
            digest: form.source.digest,
            selectable_fields: kind
                .selectable_fields
                .iter()
                .map(|field| field.name.to_string())
                .collect(),
        }),
    }
}

/// None: the path is no schema document.
pub(crate) async fn respond(request: &Head, documents: &Arc<Documents>) -> Option<Response> {
    match request.path().trim_end_matches('/') {
        "/openapi/v3" => message::json(&documents.v3_index()).ok(),
        "/openapi/v2" => {
            let protobuf = request.text(header::ACCEPT).contains(V2_PROTOBUF);
            let content_type = if protobuf {
                V2_PROTOBUF_RESPONSE
            } else {
                "application/json"
            };
            let documents = documents.clone();
            let make = move || {
                if protobuf {
                    documents.v2_protobuf()
                } else {
                    documents.v2_json()
                }
            };
            Some(send(
                request,
                spawn_blocking(make).await.ok()?,
                content_type,
            ))
        }
        path => {
            let group = path.strip_prefix("/openapi/v3/")?.to_owned();
            let documents = documents.clone();
            let document = spawn_blocking(move || documents.v3_group(&group))
                .await
                .ok()??;
            Some(send(request, document, "application/json"))
        }
    }
}

fn send(request: &Head, document: Arc<Document>, content_type: &'static str) -> Response {
    let known = request.text(header::IF_NONE_MATCH);
    if known == document.etag {
        return message::with_status(StatusCode::NOT_MODIFIED)
            .header(header::ETAG, known)
            .finish(Body::default());
    }
    let builder = message::ok()
        .content_type(content_type)
        .header(header::ETAG, document.etag.as_str())
        .header(header::VARY, "Accept, Accept-Encoding");
    if request.text(header::ACCEPT_ENCODING).contains("gzip") {
        return builder
            .header(header::CONTENT_ENCODING, "gzip")
            .bytes(document.gzip.clone());
    }
    let mut inflating = document.inflate();
    let chunks = std::iter::from_fn(move || {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        match inflating
            .by_ref()
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut chunk)
        {
            Ok(0) => None,
            read => Some(read.map(|_| chunk.into())),
        }
    });
    builder.streaming(futures::stream::iter(chunks))
}
