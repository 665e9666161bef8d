//! Turns an error into words that a tenant may read.

use keelson_process::BoxError;

use super::http::Rejection;

const MAX_MESSAGE_BYTES: usize = 600;
/// The minimum length of a run of base64 characters that is taken for a key or a token. ACME's
/// tokens have at least 128 bits.
const MIN_KEY_LENGTH: usize = 22;

/// The server's response, if the error is one.
pub fn rejection(error: &BoxError) -> Option<&Rejection> {
    match error.downcast_ref() {
        Some(instant_acme::Error::Other(inner)) => inner.downcast_ref(),
        _ => error.downcast_ref(),
    }
}

/// Returns the type of an ACME problem without its namespace, such as `malformed`.
pub fn problem_type(error: &BoxError) -> Option<&str> {
    let urn = match error.downcast_ref() {
        Some(instant_acme::Error::Api(problem)) => &problem.r#type,
        _ => &rejection(error)?.problem,
    };
    urn.as_deref()?.rsplit(':').next()
}

/// Servers and webhooks may quote what they were sent, so `confidential` and whatever looks like a
/// key are left out.
pub fn describe(error: &BoxError, confidential: &[String]) -> String {
    let mut text = error.to_string();
    if let Some(cause) = std::iter::successors(error.source(), |cause| cause.source()).last() {
        text = format!("{text}: {cause}");
    }
    for value in confidential {
        text = text.replace(value, "[hidden]");
    }
    let is_base64 = |it: char| it.is_ascii_alphanumeric() || matches!(it, '+' | '/' | '-' | '_');
    let mut plain = String::new();
    for piece in text.split_inclusive(|it| !is_base64(it)) {
        let run = piece.trim_end_matches(|it| !is_base64(it));
        let capitals = run.bytes().filter(u8::is_ascii_uppercase).count();
        // Names of objects have no capitals, and names of kinds have few.
        let is_random =
            capitals > 4 || (capitals > 0 && run.contains(|it: char| it.is_ascii_digit()));
        plain.push_str(if run.len() >= MIN_KEY_LENGTH && is_random {
            "[hidden]"
        } else {
            run
        });
        plain.push_str(&piece[run.len()..]);
    }
    plain.truncate(plain.floor_char_boundary(MAX_MESSAGE_BYTES));
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_tokens_are_left_out_and_names_are_not() {
        let key = rcgen::KeyPair::generate().expect("a key").serialize_pem();
        let names = "ValidatingAdmissionPolicy 'no-secrets-in-this-namespace-2' at 2026-01-02T03:04:05Z in Zürich";
        let text = format!(
            "{names}: {key} hunter2 http://a.test/x/LoqXcYV8q5ONbJQxbmR7SCTNo3tiAXDfowyjxAjEuX0"
        );
        let told = describe(&text.into(), &["hunter2".to_owned()]);
        assert!(told.starts_with(names), "{told}");
        let lines = key.lines().filter(|line| !line.starts_with('-'));
        assert!(
            lines
                .chain(["hunter2", "LoqXcYV8"])
                .all(|part| !told.contains(part)),
            "{told}"
        );
    }
}
