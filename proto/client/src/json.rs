//! Converts between the API server's JSON and typed objects. Nothing is inlined, so that
//! [`crate::codecs`] serves every crate.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;

const UNSET_TIME: &str = r#""lastTransitionTime":null"#;
/// Go's zero time, which the API server takes for unset when it is written back.
const ZERO_TIME: &str = r#""lastTransitionTime":"0001-01-01T00:00:00Z""#;

/// `what` names the JSON in the error.
#[inline(never)]
pub(crate) fn decode<T: DeserializeOwned>(what: &'static str, json: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(json)
        .or_else(|error| serde_json::from_slice(with_zero_times(json).ok_or(error)?.as_bytes()))
        .map_err(|error| Error::Decode {
            what,
            message: error.to_string(),
        })
}

#[inline(never)]
pub(crate) fn encode<T: Serialize + ?Sized>(
    what: &'static str,
    object: &T,
) -> Result<Bytes, Error> {
    let bytes = serde_json::to_vec(object).map_err(|error| Error::Encode {
        what,
        message: error.to_string(),
    })?;
    Ok(bytes.into())
}

/// A Service's condition is valid without a time, but k8s-openapi's `Condition` needs one. Returns
/// `None` if no time is unset.
///
/// The server's JSON has no spaces between tokens. Quotes inside strings are escaped, so no string
/// value changes.
fn with_zero_times(json: &[u8]) -> Option<String> {
    let text = str::from_utf8(json).ok()?;
    text.contains(UNSET_TIME)
        .then(|| text.replace(UNSET_TIME, ZERO_TIME))
}

#[cfg(test)]
mod tests {
    use apiserver_schema::FieldValidation;
    use k8s_openapi::api::core::v1::Service;
    use serde_json::{Value, json};

    use super::*;

    fn through_server(mut service: Value) -> Value {
        let definition = apiserver_schema::builtin()
            .definition("io.k8s.api.core.v1.Service")
            .expect("a built-in type");
        apiserver_schema::decode(&mut service, definition, FieldValidation::Strict)
            .expect("a valid Service");
        service
    }

    #[test]
    fn a_condition_without_a_time_is_read_and_written_back_unchanged() {
        let condition = json!({ "type": "Provisioned", "status": "True", "message": UNSET_TIME });
        let served = through_server(
            json!({ "apiVersion": "v1", "kind": "Service", "status": { "conditions": [condition] } }),
        );
        let service: Service =
            decode("an object", served.to_string().as_bytes()).expect("a Service");
        assert_eq!(through_server(json!(service)), served);
    }
}
