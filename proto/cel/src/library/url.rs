//! Functions of URLs.

use super::{Row, text};
use crate::error::Error;
use crate::value::Value;
use crate::value::url::{Url, escape};

pub(super) const TABLE: &[Row] = &[
    (
        "url",
        |it| Url::parse(text(&it[0])?).map(|url| Value::Url(url.into())),
        &[("string_to_url", "string -> kubernetes.URL")],
    ),
    (
        "isURL",
        |it| Ok(Value::Bool(Url::parse(text(&it[0])?).is_ok())),
        &[("is_url_string", "string -> bool")],
    ),
    (
        "getScheme",
        |it| part(it, |url| Value::text(&*url.scheme)),
        &[("url_get_scheme", ".kubernetes.URL -> string")],
    ),
    (
        "getHost",
        |it| part(it, |url| Value::text(&*url.host)),
        &[("url_get_host", ".kubernetes.URL -> string")],
    ),
    (
        "getHostname",
        |it| part(it, |url| Value::text(url.name_and_port().0)),
        &[("url_get_hostname", ".kubernetes.URL -> string")],
    ),
    (
        "getPort",
        |it| part(it, |url| Value::text(url.name_and_port().1)),
        &[("url_get_port", ".kubernetes.URL -> string")],
    ),
    (
        "getEscapedPath",
        |it| part(it, |url| Value::text(escape(&url.path))),
        &[("url_get_escaped_path", ".kubernetes.URL -> string")],
    ),
    (
        "getQuery",
        |it| part(it, Url::parameters),
        &[(
            "url_get_query",
            ".kubernetes.URL -> map(string,list(string))",
        )],
    ),
];

fn part<'a>(it: &[Value<'a>], part: fn(&Url) -> Value<'static>) -> Result<Value<'a>, Error> {
    match it {
        [Value::Url(url)] => Ok(part(url)),
        _ => Err(Error::NoOverload),
    }
}
