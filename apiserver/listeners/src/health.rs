//! `/healthz`, `/livez` and `/readyz`, and each check below them.

use actix_web::{HttpRequest, HttpResponse, http::StatusCode};
use keelson_process::health::Health;

use super::query;

/// None: another path, or no such check.
pub(super) fn respond(http: &HttpRequest, health: &Health) -> Option<HttpResponse> {
    let path = http.path().trim_matches('/');
    let (code, text) = match path.split_once('/').unwrap_or((path, "")) {
        (endpoint @ ("healthz" | "livez" | "readyz"), "") => {
            let values =
                |wanted: &'static str| query::pairs(http.query_string()).filter(move |(name, _)| name == wanted);
            let excluded: Vec<String> = values("exclude").map(|(_, name)| name.into_owned()).collect();
            health.report_without(endpoint, values("verbose").next().is_some(), &excluded)
        }
        ("healthz" | "livez" | "readyz", check) => health.report_one(check)?,
        _ => return None,
    };
    let code = StatusCode::from_u16(code.as_u16()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    Some(HttpResponse::build(code).content_type("text/plain; charset=utf-8").body(text))
}
