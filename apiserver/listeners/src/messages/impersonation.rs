//! The `Impersonate-*` headers, with which a client asks to act as another user (`kubectl --as`).
//!
//! Whether it may is for
//! [`authorization::impersonation`](apiserver_auth::authorization::impersonation).

use std::sync::Arc;

use apiserver_auth::authorization::impersonation;
use apiserver_auth::authorization::impersonation::Granted;
use apiserver_auth::request_info::RequestInfo;
use apiserver_pipeline::Pipeline;
use apiserver_registry::user::User;
use http::header::HeaderMap;
use keelson_objects::status::StatusError;

use super::path::decode;

const PREFIX: &str = "impersonate-";
const EXTRA: &str = "impersonate-extra-";

pub(crate) struct Impersonated {
    pub user: Arc<User>,
    /// The verb by which constrained impersonation allowed it, for the audit log. None: by the verb
    /// `impersonate`.
    pub constraint: Option<&'static str>,
}

/// Authorizes the impersonation, and returns the user that the sender acts as. Returns None if the
/// headers name no user.
pub(crate) async fn apply(
    pipeline: &Pipeline,
    sender: &User,
    headers: &HeaderMap,
    request: &RequestInfo<'_>,
) -> Result<Option<Impersonated>, StatusError> {
    let Some(wanted) = wanted_user(headers)? else {
        return Ok(None);
    };
    // Boxed, because the future of every request would be as large as this one.
    let Granted { user, constraint } =
        Box::pin(authorize(pipeline, sender, &wanted, request)).await?;
    Ok(Some(Impersonated {
        user: Arc::new(user),
        constraint,
    }))
}

/// Before it is refused, the cache catches up with the rights that were granted a moment ago.
async fn authorize(
    pipeline: &Pipeline,
    sender: &User,
    wanted: &User,
    request: &RequestInfo<'_>,
) -> Result<Granted, StatusError> {
    let authorizer = pipeline.authorizer.as_ref();
    match impersonation::authorize(authorizer, sender, wanted, request).await {
        Err(_) if pipeline.cache.caught_up(&pipeline.store).await.is_ok() => {
            impersonation::authorize(authorizer, sender, wanted, request).await
        }
        decided => decided,
    }
}

/// The user exactly as the headers describe it.
fn wanted_user(headers: &HeaderMap) -> Result<Option<User>, StatusError> {
    if !headers.keys().any(|name| name.as_str().starts_with(PREFIX)) {
        return Ok(None);
    }
    let all = |name: &str| -> Vec<String> {
        headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
            .collect()
    };
    let first = |name: &str| all(name).into_iter().next().unwrap_or_default();
    let (name, uid) = (first("impersonate-user"), first("impersonate-uid"));
    let mut user = User {
        name,
        uid,
        groups: all("impersonate-group"),
        ..User::default()
    };
    for header in headers.keys() {
        if let Some(key) = header.as_str().strip_prefix(EXTRA) {
            // Percent-encoded, since a header's name holds few characters.
            user.extra
                .entry(decode(key).into_owned())
                .or_default()
                .extend(all(header.as_str()));
        }
    }
    match user.name.is_empty() {
        false => Ok(Some(user)),
        true if user == User::default() => Ok(None),
        true => Err(StatusError::bad_request(
            "requested a uid, groups or extra without impersonating a user name",
        )),
    }
}

#[cfg(test)]
mod tests {
    use http::header::{HeaderName, HeaderValue};

    use super::*;

    fn read(headers: &[(&str, &str)]) -> Result<Option<User>, u16> {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            let name = HeaderName::from_bytes(name.as_bytes()).expect("a name");
            map.append(name, HeaderValue::from_str(value).expect("a value"));
        }
        wanted_user(&map).map_err(|error| error.code())
    }

    #[test]
    fn headers_describe_a_user() {
        assert_eq!(
            read(&[("accept", "*/*"), ("impersonate-user", "")]),
            Ok(None)
        );
        assert_eq!(read(&[("impersonate-group", "system:masters")]), Err(400));
        let headers = [
            ("Impersonate-User", "bob"),
            ("Impersonate-Group", "a"),
            ("Impersonate-Group", "b"),
            ("Impersonate-Extra-acme.com%2fProject", "x"),
        ];
        let extra = [("acme.com/project".to_owned(), vec!["x".to_owned()])].into();
        assert_eq!(
            read(&headers),
            Ok(Some(User {
                extra,
                ..User::new("bob", &["a", "b"])
            }))
        );
    }
}
