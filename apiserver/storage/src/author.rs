//! Records the author and the time of a write, as an extra put in the write's own transaction.
//!
//! All writes put the same key, so the store holds one author, and its watch brings each one with
//! the revision that it belongs to. That way it reaches every server, also for a delete, and stored
//! objects stay as earlier releases read them.

use bytes::Bytes;
use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::{PutRequest, RequestOp, TxnRequest};
use prost::Message;

/// No kind's prefix matches it, and so the watch cache passes over it.
pub const KEY: &str = "/registry/author";

/// The value of [`KEY`].
#[derive(Clone, PartialEq, Message)]
pub struct Stamp {
    /// Microseconds since the epoch, just before the transaction was sent.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// An encoded [`Author`], which the history keeps as it is.
    #[prost(bytes = "bytes", tag = "2")]
    pub author: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Author {
    #[prost(string, tag = "1")]
    pub user: String,
    /// The first word of the User-Agent.
    #[prost(string, tag = "2")]
    pub client: String,
    /// The field manager, if the request names one.
    #[prost(string, tag = "3")]
    pub manager: String,
    #[prost(string, tag = "4")]
    pub verb: String,
    #[prost(string, tag = "5")]
    pub subresource: String,
    /// W3C's trace ID, or empty.
    #[prost(bytes = "vec", tag = "6")]
    pub trace: Vec<u8>,
}

/// The transaction with its author as the last operation, if it has one.
pub(super) fn stamped(mut transaction: TxnRequest, author: Option<&Author>) -> TxnRequest {
    if let Some(author) = author {
        let stamp = Stamp {
            time: jiff::Timestamp::now().as_microsecond(),
            author: author.encode_to_vec().into(),
        };
        let put = PutRequest {
            key: KEY.into(),
            value: stamp.encode_to_vec().into(),
            ..PutRequest::default()
        };
        transaction.success.push(RequestOp {
            request: Some(Request::RequestPut(put)),
        });
    }
    transaction
}
