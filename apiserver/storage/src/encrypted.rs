//! Values on their way to and from the store pass the encryption providers here, and nowhere else.
//!
//! A value that cannot be decrypted does not fail the range or the watch that brings it, or one
//! lost key would stop the cache of all kinds. It goes on as a marker with the reason, which
//! [`undecryptable`] reads.

use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::response_op::Response;
use keelson_grpc::etcdserverpb::{TxnRequest, TxnResponse};
use keelson_grpc::mvccpb::KeyValue;
use tonic::Code;

use super::Error;
use crate::encryption::{MARKER, Rules, undecryptable};

/// What a client is told of such a value, beginning with upstream's words.
pub fn decryption_error(key: &str, reason: &str) -> Error {
    let advice = "put its key back into the encryption configuration";
    Error::Refused {
        code: Code::DataLoss,
        message: format!("unable to transform key {key:?}: {reason}; {advice}"),
    }
}

pub(super) fn require_decrypted(key: &str, value: &[u8]) -> Result<(), Error> {
    undecryptable(value).map_or(Ok(()), |reason| Err(decryption_error(key, reason)))
}

/// Returns whether any of the values would be written with another key now.
pub(super) async fn decrypt(rules: &Rules, pairs: &mut [KeyValue]) -> bool {
    let mut is_stale = false;
    for pair in pairs {
        let Some(providers) = rules.providers(&pair.key) else {
            continue;
        };
        pair.value = match providers.decrypt(&pair.key, &pair.value).await {
            Ok(decrypted) => {
                is_stale |= decrypted.is_stale;
                decrypted.value
            }
            Err(reason) => format!("{MARKER}{reason}").into(),
        };
    }
    is_stale
}

pub(super) fn encrypt_transaction(rules: &Rules, request: &mut TxnRequest) -> Result<(), Error> {
    for operation in request.success.iter_mut().chain(&mut request.failure) {
        if let Some(Request::RequestPut(put)) = &mut operation.request
            && let Some(providers) = rules.providers(&put.key)
        {
            put.value =
                providers
                    .encrypt(&put.key, &put.value)
                    .map_err(|reason| Error::Refused {
                        code: Code::FailedPrecondition,
                        message: format!(
                            "unable to encrypt key {:?}: {reason}",
                            String::from_utf8_lossy(&put.key)
                        ),
                    })?;
        }
    }
    Ok(())
}

pub(super) async fn decrypt_transaction(rules: &Rules, response: &mut TxnResponse) {
    for operation in &mut response.responses {
        if let Some(Response::ResponseRange(range)) = &mut operation.response {
            decrypt(rules, &mut range.kvs).await;
        }
    }
}
