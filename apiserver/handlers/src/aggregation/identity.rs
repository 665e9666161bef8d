//! How an extension API server learns who asks: by headers, which it believes from whoever shows
//! the front proxy's certificate.

use apiserver_registry::user::User;

pub const USER: &str = "X-Remote-User";
pub const UID: &str = "X-Remote-Uid";
pub const GROUP: &str = "X-Remote-Group";
pub const EXTRA: &str = "X-Remote-Extra-";

/// Names and values, of which names may come several times.
pub fn headers(user: &User) -> Vec<(String, String)> {
    let mut headers = vec![(USER.to_owned(), user.name.clone())];
    if !user.uid.is_empty() {
        headers.push((UID.to_owned(), user.uid.clone()));
    }
    headers.extend(
        user.groups
            .iter()
            .map(|group| (GROUP.to_owned(), group.clone())),
    );
    for (key, values) in &user.extra {
        let name = format!("{EXTRA}{}", escaped(key));
        headers.extend(values.iter().map(|value| (name.clone(), value.clone())));
    }
    headers
}

/// What cannot stand in a header's name is percent-encoded (RFC 9110, section 5.6.2).
fn escaped(key: &str) -> String {
    let mut name = String::with_capacity(key.len());
    for byte in key.bytes() {
        if byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&byte) {
            name.push(byte.into());
        } else {
            name.push_str(&format!("%{byte:02X}"));
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_told_by_headers() {
        let mut user = User::new("bob", &["a", "b"]);
        user.extra
            .insert("acme.com/project".to_owned(), vec!["x".to_owned()]);
        let headers = headers(&user);
        let headers: Vec<(&str, &str)> = headers
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        let expected = [
            ("X-Remote-User", "bob"),
            ("X-Remote-Group", "a"),
            ("X-Remote-Group", "b"),
            ("X-Remote-Extra-acme.com%2Fproject", "x"),
        ];
        assert_eq!(headers, expected);
    }
}
