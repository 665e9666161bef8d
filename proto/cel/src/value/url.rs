//! URLs as Go reads them.

use super::{Entries, Map, Value};
use crate::error::Error;

#[derive(Clone, Debug, PartialEq)]
pub struct Url {
    pub(crate) scheme: Box<str>,
    pub(crate) user: Option<Box<str>>,
    pub(crate) host: Box<str>,
    pub(crate) path: Box<str>,
    pub(crate) query: Option<Box<str>>,
}

impl Url {
    /// Reads what can stand in a request: an absolute URL, or a path that begins with `/`.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let wrong = |why: &str| {
            Error::new(format!(
                "URL parse error during conversion from string: parse {text:?}: {why}"
            ))
        };
        if text.is_empty() {
            return Err(wrong("empty url"));
        }
        if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
            return Err(wrong("net/url: invalid control character in URL"));
        }
        let (scheme, rest) = scheme(text).map_err(wrong)?;
        let (rest, query) = rest
            .split_once('?')
            .map_or((rest, None), |(rest, query)| (rest, Some(query)));
        if !rest.starts_with('/') {
            if scheme.is_empty() {
                return Err(wrong("invalid URI for request"));
            }
            return Ok(Self {
                scheme: scheme.into(),
                user: None,
                host: "".into(),
                path: "".into(),
                query: query.map(Into::into),
            });
        }
        let authority = rest
            .strip_prefix("//")
            .filter(|_| !scheme.is_empty() || !rest.starts_with("///"));
        let (authority, path) = match authority {
            Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
            None => ("", rest),
        };
        let (user, host) = authority
            .rsplit_once('@')
            .map_or((None, authority), |(user, host)| (Some(user), host));
        check_host(host).map_err(|why| wrong(&why))?;
        check_escapes(path).map_err(|why| wrong(&why))?;
        Ok(Self {
            scheme: scheme.to_ascii_lowercase().into(),
            user: user.map(Into::into),
            host: host.into(),
            path: path.into(),
            query: query.map(Into::into),
        })
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        if !self.scheme.is_empty() {
            text.extend([&*self.scheme, ":"]);
        }
        if !self.host.is_empty() || self.user.is_some() {
            text.push_str("//");
            text.extend(self.user.iter().flat_map(|user| [&**user, "@"]));
            text.push_str(&self.host);
        }
        text.push_str(&escape(&self.path));
        text.extend(self.query.iter().flat_map(|query| ["?", &**query]));
        text
    }

    pub(crate) fn name_and_port(&self) -> (&str, &str) {
        let host = &*self.host;
        let (name, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            Some((name, rest)) => (name, rest.strip_prefix(':').unwrap_or_default()),
            None => host.rsplit_once(':').unwrap_or((host, "")),
        };
        (name, port)
    }

    pub(crate) fn parameters(&self) -> Value<'static> {
        let mut found: Vec<(String, Vec<Value<'static>>)> = Vec::new();
        for pair in self.query.as_deref().unwrap_or_default().split('&') {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let (Some(key), Some(value)) = (unescape(key), unescape(value)) else {
                continue;
            };
            if pair.is_empty() || pair.contains(';') {
                continue;
            }
            match found.iter_mut().find(|(known, _)| *known == key) {
                Some((_, values)) => values.push(Value::text(value)),
                None => found.push((key, vec![Value::text(value)])),
            }
        }
        let mut entries = Entries::default();
        for (key, values) in found {
            entries
                .insert(Value::text(key), Value::list(values))
                .expect("text is a key");
        }
        Value::Map(Map::Made(entries.into()))
    }
}

fn scheme(text: &str) -> Result<(&str, &str), &'static str> {
    match text
        .find(|character: char| !character.is_ascii_alphanumeric() && !"+-.".contains(character))
    {
        Some(0) if text.starts_with(':') => Err("missing protocol scheme"),
        Some(end) if text[end..].starts_with(':') => {
            if text.as_bytes()[0].is_ascii_alphabetic() {
                Ok((&text[..end], &text[end + 1..]))
            } else {
                Err("first path segment in URL cannot contain colon")
            }
        }
        _ => Ok(("", text)),
    }
}

fn check_host(host: &str) -> Result<(), String> {
    let port = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or("missing ']' in host")?.1,
        None => host.rfind(':').map_or("", |colon| &host[colon..]),
    };
    let digits = port.strip_prefix(':').unwrap_or(port);
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("invalid port {port:?} after host"));
    }
    match host
        .chars()
        .find(|character| " \"<>\\^`{|}".contains(*character))
    {
        Some(character) => Err(format!(
            "invalid character {:?} in host name",
            character.to_string()
        )),
        None => Ok(()),
    }
}

fn check_escapes(path: &str) -> Result<(), String> {
    for (at, _) in path.match_indices('%') {
        let digits: String = path[at + 1..].chars().take(2).collect();
        if digits.len() != 2 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(format!("invalid URL escape {:?}", format!("%{digits}")));
        }
    }
    Ok(())
}

/// The path as a request carries it: what is escaped stays so.
pub(crate) fn escape(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@%!'()*[]".contains(&byte) {
            escaped.push(byte.into());
        } else {
            escaped.push_str(&format!("%{byte:02X}"));
        }
    }
    escaped
}

fn unescape(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        rest = after;
        match first {
            b'+' => bytes.push(b' '),
            b'%' => {
                let digits = std::str::from_utf8(after.get(..2)?).ok()?;
                bytes.push(u8::from_str_radix(digits, 16).ok()?);
                rest = &after[2..];
            }
            byte => bytes.push(*byte),
        }
    }
    String::from_utf8(bytes).ok()
}
