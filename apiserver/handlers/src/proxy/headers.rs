//! Which headers pass between the client and the next server.

use std::collections::HashSet;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};

/// The hop-by-hop headers, which apply to one connection only (RFC 9110, section 7.6.1).
const OF_CONNECTION: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-connection",
    "proxy-authenticate",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
/// What the client has shown to this server is not for others, and nobody else says who somebody
/// is.
const OF_SENDER: [&str; 4] = ["authorization", "host", "impersonate-", "x-remote-"];

/// A request's headers as the next server gets them.
pub fn onward(given: &HeaderMap, is_upgrade: bool) -> HeaderMap {
    let named = connection_options(given);
    let mut headers = HeaderMap::with_capacity(given.len() + 4);
    for (name, value) in given {
        let text = name.as_str();
        let is_kept = is_upgrade && matches!(text, "connection" | "upgrade");
        let is_own = OF_CONNECTION.contains(&text) || named.contains(text);
        if (is_own && !is_kept) || OF_SENDER.iter().any(|prefix| text.starts_with(prefix)) {
            continue;
        }
        headers.append(name, value.clone());
    }
    headers
}

/// Headers that `Connection` names belong to the connection, too.
fn connection_options(given: &HeaderMap) -> HashSet<String> {
    let values = given
        .get_all(header::CONNECTION)
        .into_iter()
        .filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect()
}

/// A response's headers as the client gets them.
pub fn back(mut given: HeaderMap) -> HeaderMap {
    for name in OF_CONNECTION {
        given.remove(name);
    }
    given
}

/// Sets a header of this server's own making; what no header can hold is left out.
pub fn set(headers: &mut HeaderMap, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        headers.insert(HeaderName::from_static(name), value);
    }
}

/// Says these things in the place of whoever said them before.
pub fn tell(headers: &mut HeaderMap, told: &[(String, String)]) {
    let told = told.iter().filter_map(|(name, value)| {
        Some((
            HeaderName::from_bytes(name.as_bytes()).ok()?,
            HeaderValue::from_str(value).ok()?,
        ))
    });
    let told: Vec<_> = told.collect();
    told.iter().for_each(|(name, _)| drop(headers.remove(name)));
    for (name, value) in told {
        headers.append(name, value);
    }
}

/// Adds whom the request came from to those that are named already.
pub fn add_forwarded_for(headers: &mut HeaderMap, client: &str) {
    const NAME: &str = "x-forwarded-for";
    let before: Vec<&str> = headers
        .get_all(NAME)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .collect();
    let all = [before.as_slice(), &[client]].concat().join(", ");
    set(headers, NAME, &all);
}

pub fn is_html(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    kind.split(';')
        .next()
        .is_some_and(|kind| kind.trim().eq_ignore_ascii_case("text/html"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_meant_for_the_next_server_passes() {
        let mut given = HeaderMap::new();
        for (name, value) in [
            ("accept", "a"),
            ("accept", "b"),
            ("authorization", "Bearer x"),
            ("connection", "Upgrade, X-Once"),
            ("upgrade", "websocket"),
            ("x-once", "1"),
            ("x-remote-user", "root"),
            ("impersonate-user", "root"),
        ] {
            given.append(
                HeaderName::from_static(name),
                HeaderValue::from_static(value),
            );
        }
        let names = |headers: HeaderMap| -> Vec<String> {
            headers.keys().map(ToString::to_string).collect()
        };
        assert_eq!(names(onward(&given, false)), ["accept"]);
        assert_eq!(onward(&given, false).get_all("accept").iter().count(), 2);
        let mut upgrading = names(onward(&given, true));
        upgrading.sort();
        assert_eq!(upgrading, ["accept", "connection", "upgrade"]);

        let mut headers = HeaderMap::new();
        headers.insert("x-remote-group", HeaderValue::from_static("root"));
        let told = ["a", "b"].map(|group| ("X-Remote-Group".to_owned(), group.to_owned()));
        tell(&mut headers, &told);
        assert_eq!(
            headers.get_all("x-remote-group").iter().collect::<Vec<_>>(),
            ["a", "b"]
        );
        add_forwarded_for(&mut headers, "10.0.0.1");
        add_forwarded_for(&mut headers, "10.0.0.2");
        assert_eq!(headers["x-forwarded-for"], "10.0.0.1, 10.0.0.2");
    }
}
