//! A KMS v2 plugin on a Unix socket. Its cipher is an XOR with a byte that the id of the key names.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use prost::Message;

const ANNOTATION: &str = "kms.example.com";

#[derive(Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    healthz: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

/// EncryptRequest has the first two fields, DecryptResponse the first one.
#[derive(Message)]
struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    data: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
struct EncryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Default)]
pub struct State {
    /// The current key is `key-N`, from 1.
    pub rotations: u8,
    pub refuses_to_decrypt: bool,
    pub is_unhealthy: bool,
    pub encrypt_calls: usize,
}

/// Serves until the test's runtime ends.
pub fn serve(socket: &Path, state: Arc<Mutex<State>>) {
    let listener = tokio::net::UnixListener::bind(socket).expect("a socket");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let state = state.clone();
            let service =
                hyper::service::service_fn(move |request| respond(request, state.clone()));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
}

async fn respond(
    request: Request<Incoming>,
    state: Arc<Mutex<State>>,
) -> Result<Response<impl hyper::body::Body<Data = Bytes, Error = !>>, hyper::Error> {
    let path = request.uri().path().to_owned();
    let request =
        DecryptRequest::decode(request.collect().await?.to_bytes().slice(5..)).expect("a message");
    let message = call(&path, request, &mut state.lock());
    let status = HeaderValue::from_static(if message.is_some() { "0" } else { "14" });
    let frame =
        message.map(|message| [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let trailers = HeaderMap::from_iter([("grpc-status".parse().expect("a name"), status)]);
    let body = Full::new(Bytes::from(frame.unwrap_or_default()))
        .with_trailers(async { Some(Ok(trailers)) });
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(body)
        .expect("a response"))
}

fn call(path: &str, request: DecryptRequest, state: &mut State) -> Option<Vec<u8>> {
    let key_id = format!("key-{}", state.rotations + 1);
    let xor = |key_id: &str| {
        request
            .data
            .iter()
            .map(|byte| byte ^ (key_id.as_bytes()[4] - b'1' + 0x5a))
            .collect()
    };
    Some(match path.strip_prefix("/v2.KeyManagementService/")? {
        "Status" => {
            let healthz = if state.is_unhealthy { "sealed" } else { "ok" };
            StatusResponse {
                version: "v2".into(),
                healthz: healthz.into(),
                key_id,
            }
            .encode_to_vec()
        }
        "Encrypt" => {
            state.encrypt_calls += 1;
            let annotations = [(ANNOTATION.to_owned(), key_id.clone().into_bytes())].into();
            EncryptResponse {
                ciphertext: xor(&key_id),
                key_id,
                annotations,
            }
            .encode_to_vec()
        }
        "Decrypt"
            if !state.refuses_to_decrypt
                && request.annotations.get(ANNOTATION)? == request.key_id.as_bytes() =>
        {
            DecryptRequest {
                data: xor(&request.key_id),
                ..Default::default()
            }
            .encode_to_vec()
        }
        _ => return None,
    })
}
