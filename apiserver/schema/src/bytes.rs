//! Fields of bytes. Go reads base64 that is wrapped over lines or has stray bits in its last digit,
//! and a list of numbers. Clients in other languages read only the one form that Go writes.

use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
use base64::{Engine as _, alphabet};
use serde_json::Value;

const LENIENT: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    PAD.with_decode_allow_trailing_bits(true),
);

/// Whether base64 that Go accepts is in the form that Go writes. `text` may be a JSON string's
/// inside, with its escapes.
pub fn is_canonical_base64(text: &[u8]) -> bool {
    let has_stray_bits = match text {
        [.., last, b'=', b'='] => !b"AQgw".contains(last),
        [.., last, b'='] => !b"AEIMQUYcgkosw048".contains(last),
        _ => false,
    };
    !has_stray_bits && b"\n\r\\".iter().all(|byte| !text.contains(byte))
}

/// The value of a field of bytes as Go would write it. None: it is that already, or it is no bytes.
pub fn canonical_bytes(value: &Value) -> Option<Value> {
    let bytes = match value {
        Value::Null => Vec::new(),
        Value::String(text) if !is_canonical_base64(text.as_bytes()) => {
            LENIENT.decode(text.replace(['\n', '\r'], "")).ok()?
        }
        Value::Array(items) => items
            .iter()
            .map(|item| u8::try_from(item.as_u64()?).ok())
            .collect::<Option<_>>()?,
        _ => return None,
    };
    Some(STANDARD.encode(bytes).into())
}
