//! `format`: further rules for texts, and the width of numbers.
//!
//! Upstream's set (go-openapi's strfmt), with its rules. Dashes in a format's name do not count.
//! What is not in the set is ignored, and a definition that uses it gets a warning.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use jiff::civil::Date;
use regex::Regex;

use super::check_digits::{is_credit_card, is_isbn10, is_isbn13};
use super::model::Type;

type Rule = fn(&str) -> bool;

/// Sorted by name.
const OF_TEXT: &[(&str, Rule)] = &[
    ("bsonobjectid", |text| {
        text.len() == 24 && is_hexadecimal(text)
    }),
    ("byte", |text| !text.is_empty() && matches(&BASE64, text)),
    ("cidr", is_cidr),
    ("creditcard", is_credit_card),
    ("date", is_date),
    ("datetime", is_date_time),
    ("duration", |text| matches(&DURATION, text)),
    ("email", is_email),
    ("hexcolor", |text| {
        let digits = text.strip_prefix('#').unwrap_or(text);
        matches!(digits.len(), 3 | 6) && is_hexadecimal(digits)
    }),
    ("hostname", |text| {
        matches(&HOST_NAME, text)
            && text.len() <= 255
            && text.split('.').all(|part| part.len() <= 63)
    }),
    ("ipv4", |text| {
        is_ipv4(text) || (text.contains('.') && text.parse::<Ipv6Addr>().is_ok())
    }),
    ("ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("k8slongname", |text| {
        text.len() <= 253 && text.split('.').all(is_name)
    }),
    ("k8sshortname", |text| text.len() <= 63 && is_name(text)),
    ("mac", is_mac),
    ("password", |_| true),
    ("rgbcolor", |text| matches(&RGB_COLOR, text)),
    ("ssn", |text| {
        text.len() == 11 && matches(&SOCIAL_SECURITY_NUMBER, text)
    }),
    ("uri", is_uri),
    ("uuid", |text| is_uuid(text, "")),
    ("uuid3", |text| is_uuid(text, "3")),
    ("uuid4", |text| is_uuid(text, "4")),
    ("uuid5", |text| is_uuid(text, "5")),
];

fn rule(format: &str) -> Option<Rule> {
    let name = format.replace('-', "");
    let index = OF_TEXT
        .binary_search_by(|(known, _)| (*known).cmp(&name))
        .ok()?;
    Some(OF_TEXT[index].1)
}

/// Whether the format means something for values of this type.
pub fn is_known(of: Type, format: &str) -> bool {
    match of {
        Type::Any | Type::String => rule(format).is_some(),
        Type::Integer => matches!(format, "int32" | "int64"),
        Type::Number => matches!(format, "float" | "double"),
        _ => false,
    }
}

/// Whether a text has the format; every text has one that is no format of texts.
pub(super) fn has(format: &str, text: &str) -> bool {
    rule(format).is_none_or(|rule| rule(text))
}

macro_rules! pattern {
    ($name:ident, $pattern:expr) => {
        static $name: LazyLock<Regex> = LazyLock::new(|| {
            Regex::new($pattern).expect("a pattern of ours, which a test compiles")
        });
    };
}

pattern!(
    BASE64,
    r"^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=|[A-Za-z0-9+/]{4})$"
);
// Go's own form, or any number with a unit in words somewhere.
pattern!(
    DURATION,
    concat!(
        r"^(?:[-+]?(?:0|(?:(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:ns|us|µs|μs|ms|s|m|h))+)",
        r"|.*[0-9]\s*(?i:ns|nano\w*|us|µs|micro\w*|ms|milli\w*|s|sec\w*|m|min\w*|h|hr|hour\w*|d|day\w*|w|wk|week\w*)(?:[^A-Za-zµ].*)?)$"
    )
);
pattern!(
    HOST_NAME,
    concat!(
        r"^([a-zA-Z0-9\p{S}\p{L}]((-?[a-zA-Z0-9\p{S}\p{L}]{0,62})?)",
        r"|([a-zA-Z0-9\p{S}\p{L}](([a-zA-Z0-9-\p{S}\p{L}]{0,61}[a-zA-Z0-9\p{S}\p{L}])?)(\.)){1,}([a-zA-Z\p{L}]){2,63})$"
    )
);
pattern!(
    RGB_COLOR,
    concat!(
        r"^rgb\(\s*(0|[1-9][0-9]?|1[0-9]{2}|2[0-4][0-9]|25[0-5])\s*,\s*(0|[1-9][0-9]?|1[0-9]{2}|2[0-4][0-9]|25[0-5])\s*,",
        r"\s*(0|[1-9][0-9]?|1[0-9]{2}|2[0-4][0-9]|25[0-5])\s*\)$"
    )
);
pattern!(
    SOCIAL_SECURITY_NUMBER,
    r"^[0-9]{3}[- ]?[0-9]{2}[- ]?[0-9]{4}$"
);
pattern!(
    TIME_OF_DAY,
    r"^(?:[01][0-9]|2[0-3]):[0-5][0-9]:[0-5][0-9](.[0-9]+)?(z|[+-][0-9]{2}:[0-9]{2})$"
);

fn matches(pattern: &Regex, text: &str) -> bool {
    pattern.is_match(text)
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Leading zeros were once allowed, and still are.
fn is_ipv4(text: &str) -> bool {
    let parts: Vec<&str> = text.split('.').collect();
    let plain = parts.iter().map(|part| match part.trim_start_matches('0') {
        "" if !part.is_empty() => "0",
        digits => digits,
    });
    parts.len() == 4
        && plain
            .collect::<Vec<_>>()
            .join(".")
            .parse::<Ipv4Addr>()
            .is_ok()
}

fn is_cidr(text: &str) -> bool {
    let Some((address, length)) = text.split_once('/') else {
        return false;
    };
    let most = if is_ipv4(address) {
        32
    } else if address.parse::<Ipv6Addr>().is_ok() {
        128
    } else {
        return false;
    };
    length.bytes().all(|byte| byte.is_ascii_digit())
        && length.parse::<u8>().is_ok_and(|length| length <= most)
}

fn is_date(text: &str) -> bool {
    text.len() == 10 && Date::strptime("%Y-%m-%d", text).is_ok()
}

fn is_date_time(text: &str) -> bool {
    let text = text.to_lowercase();
    let mut parts = text.split('t');
    let (date, time) = (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    );
    is_date(date) && matches(&TIME_OF_DAY, time)
}

/// An address with or without a name before it, as mail headers have them.
fn is_email(text: &str) -> bool {
    let address = match text.trim().strip_suffix('>') {
        Some(named) => named.rsplit_once('<').map_or("", |(_, address)| address),
        None => text.trim(),
    };
    let is_atom = |text: &str| {
        let fits = |part: &str| {
            !part.is_empty()
                && !part.contains(|letter: char| {
                    letter.is_whitespace() || "()<>[]:;@\\,\"".contains(letter)
                })
        };
        text.split('.').all(fits)
    };
    let Some((local, domain)) = address.rsplit_once('@') else {
        return false;
    };
    let is_quoted = local.len() > 1 && local.starts_with('"') && local.ends_with('"');
    (is_quoted || is_atom(local))
        && (is_atom(domain) || (domain.starts_with('[') && domain.ends_with(']')))
}

/// An absolute URI or an absolute path, as Go's `url.ParseRequestURI` takes them.
fn is_uri(text: &str) -> bool {
    if text.is_empty()
        || text.bytes().any(|byte| byte.is_ascii_control())
        || !has_valid_escapes(text)
    {
        return false;
    }
    if text.starts_with('/') || text == "*" {
        return true;
    }
    let Some((scheme, rest)) = text.split_once(':') else {
        return false;
    };
    let is_scheme = scheme.starts_with(|first: char| first.is_ascii_alphabetic())
        && scheme
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    let Some(behind) = rest.strip_prefix("//") else {
        return is_scheme;
    };
    let authority = behind.split(['/', '?']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    let port = match host.strip_prefix('[') {
        Some(address) => match address.split_once(']') {
            Some((_, port)) => port.strip_prefix(':').unwrap_or(port),
            None => return false,
        },
        None => host.split_once(':').map_or("", |(_, port)| port),
    };
    is_scheme
        && !host.contains([' ', '<', '>', '"'])
        && port.bytes().all(|byte| byte.is_ascii_digit())
}

fn has_valid_escapes(text: &str) -> bool {
    text.split('%')
        .skip(1)
        .all(|behind| behind.get(..2).is_some_and(is_hexadecimal))
}

fn is_mac(text: &str) -> bool {
    let separated = |separator: char, digits: usize, counts: &[usize]| {
        let parts: Vec<&str> = text.split(separator).collect();
        counts.contains(&parts.len())
            && parts
                .iter()
                .all(|part| part.len() == digits && is_hexadecimal(part))
    };
    separated(':', 2, &[6, 8, 20])
        || separated('-', 2, &[6, 8, 20])
        || separated('.', 4, &[3, 4, 10])
}

fn is_name(text: &str) -> bool {
    let is_edge = |byte: Option<&u8>| {
        byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let bytes = text.as_bytes();
    is_edge(bytes.first())
        && is_edge(bytes.last())
        && bytes
            .iter()
            .all(|byte| *byte == b'-' || byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Dashes may be left out, each one. `version` is the digit that stands for it, or empty.
fn is_uuid(text: &str, version: &str) -> bool {
    let mut rest = text;
    for length in [8, 4, 4, 4, 12] {
        let Some(part) = rest.get(..length).filter(|part| is_hexadecimal(part)) else {
            return false;
        };
        rest = &rest[part.len()..];
        if length != 12 {
            rest = rest.strip_prefix('-').unwrap_or(rest);
        }
    }
    let digits: Vec<u8> = text.bytes().filter(|byte| *byte != b'-').collect();
    let is_variant = matches!(version, "" | "3") || b"89abAB".contains(&digits[16]);
    rest.is_empty() && version.bytes().all(|version| digits[12] == version) && is_variant
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_have_their_format_or_not() {
        let table = [
            ("date-time", "2026-01-02T03:04:05Z", "2026-01-02 03:04:05"),
            (
                "date-time",
                "2026-01-02t03:04:05.123+01:00",
                "2026-01-02T25:04:05Z",
            ),
            ("date", "2026-02-28", "2026-02-30"),
            ("duration", "1h30m", "soon"),
            ("duration", "3 days", "3 parsecs"),
            ("email", "a.b@example.com", "a@b@"),
            ("email", "A B <a@b>", "a b@c"),
            ("hostname", "example.com", "exa_mple.com"),
            ("ipv4", "10.0.0.1", "10.0.0"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("cidr", "fd00::/64", "fd00::"),
            ("mac", "01:23:45:67:89:ab", "01:23:45"),
            ("uri", "https://example.com:443/x?y=z", "example.com"),
            ("uri", "/path", "http://a:b/"),
            ("byte", "aGk=", "aGk"),
            ("uuid", "123E4567-e89b-12d3-a456-426614174000", "123e4567"),
            (
                "uuid4",
                "123e4567-e89b-42d3-a456-426614174000",
                "123e4567-e89b-12d3-a456-426614174000",
            ),
            ("isbn", "0321751043", "0321751044"),
            ("isbn", "978-0321751041", "978-0321751042"),
            ("creditcard", "4111 1111 1111 1111", "4111 1111 1111 1112"),
            ("ssn", "111-22-3333", "111"),
            ("hexcolor", "#FFFFFF", "#FFFFF"),
            ("rgbcolor", "rgb(1, 2, 255)", "rgb(1, 2, 256)"),
            ("bsonobjectid", "507f1f77bcf86cd799439011", "507f"),
            ("k8s-short-name", "a-b", "a.b"),
            ("k8s-long-name", "a-b.c", "A"),
        ];
        for (format, right, wrong) in table {
            assert!(is_known(Type::String, format), "{format}");
            assert!(has(format, right), "{format} {right}");
            assert!(!has(format, wrong), "{format} {wrong}");
        }
        assert!(OF_TEXT.is_sorted_by_key(|(name, _)| *name));
        assert!(
            has("color", "any")
                && !is_known(Type::String, "color")
                && !is_known(Type::Integer, "date")
        );
    }
}
