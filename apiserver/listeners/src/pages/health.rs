//! `/healthz`, `/livez` and `/readyz`, and each check below them.

use keelson_process::health::Health;

use crate::messages::message::{Head, Response};
use crate::messages::{message, query};

/// None: another path, or no such check.
pub(crate) fn respond(head: &Head, health: &Health) -> Option<Response> {
    let path = head.path().trim_matches('/');
    let (code, text) = match path.split_once('/').unwrap_or((path, "")) {
        (endpoint @ ("healthz" | "livez" | "readyz"), "") => {
            let values = |wanted: &'static str| {
                query::pairs(head.query()).filter(move |(name, _)| name == wanted)
            };
            let excluded: Vec<String> = values("exclude")
                .map(|(_, name)| name.into_owned())
                .collect();
            health.report_without(endpoint, values("verbose").next().is_some(), &excluded)
        }
        ("healthz" | "livez" | "readyz", check) => health.report_one(check)?,
        _ => return None,
    };
    Some(message::text(code, text))
}
