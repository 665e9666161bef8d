//! Calls to a KMS v2 plugin (`k8s.io/kms/apis/v2`): gRPC on a Unix socket.

use std::collections::BTreeMap;
use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::net::UnixStream;
use tonic::transport::Endpoint;

use crate::encryption::Error;
use crate::endpoints::Connecting;

pub type Annotations = BTreeMap<String, Vec<u8>>;

/// The size limit of a response, in bytes. Its fields have far lower limits.
const MESSAGE_LIMIT: usize = 1 << 20;

#[derive(Message)]
pub struct StatusResponse {
    #[prost(string, tag = "1")]
    pub version: String,
    #[prost(string, tag = "2")]
    pub healthz: String,
    #[prost(string, tag = "3")]
    pub key_id: String,
}

#[derive(Message)]
struct EncryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
}

/// A data key as the plugin has encrypted it: its `EncryptResponse`.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct WrappedKey {
    #[prost(bytes = "vec", tag = "1")]
    pub ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    pub key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    pub annotations: Annotations,
}

#[derive(Message)]
struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: Annotations,
}

#[derive(Message)]
struct DecryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
}

pub struct Plugin {
    pub socket: String,
    pub timeout: Duration,
}

impl Plugin {
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.call("/v2.KeyManagementService/Status", ()).await
    }

    pub async fn encrypt(&self, key: &[u8]) -> Result<WrappedKey, Error> {
        let request = EncryptRequest {
            plaintext: key.to_vec(),
            uid: uuid::Uuid::new_v4().to_string(),
        };
        self.call("/v2.KeyManagementService/Encrypt", request).await
    }

    pub async fn decrypt(
        &self,
        WrappedKey {
            ciphertext,
            key_id,
            annotations,
        }: WrappedKey,
    ) -> Result<Vec<u8>, Error> {
        let request = DecryptRequest {
            ciphertext,
            uid: uuid::Uuid::new_v4().to_string(),
            key_id,
            annotations,
        };
        let response: DecryptResponse = self
            .call("/v2.KeyManagementService/Decrypt", request)
            .await?;
        Ok(response.plaintext)
    }

    /// Calls are rare, so each has a connection of its own, and a plugin may restart at any time.
    async fn call<Response: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> Result<Response, Error> {
        let call = async {
            let unreached = |cause: &dyn std::fmt::Display| Error::Connect {
                socket: self.socket.clone(),
                cause: cause.to_string(),
            };
            let stream = UnixStream::connect(&self.socket)
                .await
                .map_err(|error| unreached(&error))?;
            let channel = channel_over(stream)
                .await
                .map_err(|error| unreached(&error))?;
            let mut client =
                tonic::client::Grpc::new(channel).max_decoding_message_size(MESSAGE_LIMIT);
            client.ready().await.map_err(|error| unreached(&error))?;
            let (path, codec) = (
                PathAndQuery::from_static(method),
                tonic_prost::ProstCodec::default(),
            );
            match client
                .unary(tonic::Request::new(request), path, codec)
                .await
            {
                Ok(response) => Ok(response.into_inner()),
                Err(status) => Err(Error::Call {
                    method,
                    code: status.code(),
                    message: status.message().to_owned(),
                }),
            }
        };
        let timed_out = |_| {
            Err(Error::TimedOut {
                method,
                timeout: self.timeout,
            })
        };
        tokio::time::timeout(self.timeout, call)
            .await
            .unwrap_or_else(timed_out)
    }
}

#[inline(never)]
fn channel_over(stream: UnixStream) -> Connecting<'static> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_| {
        std::future::ready(stream.take().ok_or("the connection was lost"))
    });
    Box::pin(async {
        Endpoint::from_static("http://localhost")
            .connect_with_connector(connector)
            .await
    })
}
