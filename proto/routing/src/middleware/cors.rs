//! Cross-origin resource sharing, by the annotations of ingress-nginx or by the filter of an
//! HTTPRoute.

use http::Method;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use serde_json::Value;

use crate::annotation_reader::Reader;
use crate::meta::{comma_separated, items, text};

const MAX_ORIGINS: usize = 1000;
const METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const MAX_AGE: u32 = 1_728_000;

#[derive(Debug)]
pub struct Cors {
    /// The allowed origins, in lower case, each with at most one `*`. `None` allows any origin.
    origins: Option<Vec<String>>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Headers of a request that the response repeats under another name. Browsers take no `*` with
    /// credentials.
    echoed: Vec<(HeaderName, HeaderName)>,
    is_filter: bool,
}

/// What one request gets.
pub struct Grant<'a> {
    /// The gateway responds to it itself.
    pub is_preflight: bool,
    cors: &'a Cors,
    /// The values that depend on the request. None if its origin is not allowed.
    own: Option<Vec<(HeaderName, HeaderValue)>>,
}

impl Cors {
    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Cors> {
        if reader.flag("enable-cors") != Some(true) {
            return None;
        }
        let is_given = reader.has("cors-allow-origin");
        let listed = reader.take(
            "cors-allow-origin",
            "* or up to 1,000 origins such as https://*.example:8443",
            |list| {
                let all = Vec::from_iter(comma_separated(list).map(str::to_ascii_lowercase));
                (all.len() <= MAX_ORIGINS && all.iter().all(|origin| is_origin(origin)))
                    .then_some(all)
            },
        );
        // A mistake in the list must not let in every origin.
        let origins = listed
            .or(is_given.then(Vec::new))
            .filter(|all| !all.iter().any(|origin| origin == "*"));
        let mut list = |name| {
            reader.take(name, "names, separated by commas", |text| {
                let names = Vec::from_iter(comma_separated(text));
                let is_valid = names.iter().all(|name| HeaderName::try_from(*name).is_ok());
                // YAML's block scalars bring line breaks.
                HeaderValue::try_from(text)
                    .or_else(|_| names.join(",").try_into())
                    .ok()
                    .filter(|_| is_valid)
            })
        };
        let methods = list("cors-allow-methods").unwrap_or(HeaderValue::from_static(METHODS));
        let allowed = list("cors-allow-headers").unwrap_or(HeaderValue::from_static(HEADERS));
        let exposed = list("cors-expose-headers");
        let mut headers = vec![
            (header::ACCESS_CONTROL_ALLOW_METHODS, methods),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, allowed),
            (
                header::ACCESS_CONTROL_MAX_AGE,
                reader.number("cors-max-age").unwrap_or(MAX_AGE).into(),
            ),
        ];
        headers.extend(exposed.map(|names| (header::ACCESS_CONTROL_EXPOSE_HEADERS, names)));
        if reader.flag("cors-allow-credentials") != Some(false) {
            headers.push((
                header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
                HeaderValue::from_static("true"),
            ));
        }
        Some(Cors {
            origins,
            headers,
            echoed: Vec::new(),
            is_filter: false,
        })
    }

    pub(crate) fn of_filter(filter: &Value) -> Result<Cors, String> {
        let list = |field: &str| Vec::from_iter(items(&filter[field]).iter().map(text));
        let (has_credentials, origins) = (filter["allowCredentials"] == true, list("allowOrigins"));
        let mut headers = vec![(
            header::ACCESS_CONTROL_MAX_AGE,
            filter["maxAge"].as_u64().unwrap_or(5).into(),
        )];
        headers.extend(has_credentials.then_some((
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        )));
        let mut echoed = Vec::new();
        for (field, name, asked_by) in [
            (
                "allowMethods",
                header::ACCESS_CONTROL_ALLOW_METHODS,
                Some(header::ACCESS_CONTROL_REQUEST_METHOD),
            ),
            (
                "allowHeaders",
                header::ACCESS_CONTROL_ALLOW_HEADERS,
                Some(header::ACCESS_CONTROL_REQUEST_HEADERS),
            ),
            ("exposeHeaders", header::ACCESS_CONTROL_EXPOSE_HEADERS, None),
        ] {
            let mut values = list(field);
            if let Some(asked_by) = asked_by.filter(|_| values.contains(&"*")) {
                echoed.push((asked_by, name));
                continue;
            }
            values.retain(|value| *value != "*" || !has_credentials);
            let value = HeaderValue::try_from(values.join(", "))
                .map_err(|_| format!("{field} is invalid"))?;
            headers.extend((!values.is_empty()).then_some((name, value)));
        }
        let listed = origins
            .iter()
            .map(|origin| without_default_port(&origin.to_ascii_lowercase()).to_owned());
        Ok(Cors {
            origins: (!origins.contains(&"*")).then(|| listed.collect()),
            headers,
            echoed,
            is_filter: true,
        })
    }

    pub fn grant(&self, request: &Parts) -> Grant<'_> {
        let (headers, origin) = (&request.headers, self.allowed_origin(&request.headers));
        let asks_first = match self.is_filter {
            true => {
                headers.contains_key(header::ORIGIN)
                    && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
            }
            false => origin.is_some(),
        };
        let echoed = self
            .echoed
            .iter()
            .filter_map(|(from, to)| Some((to.clone(), headers.get(from)?.clone())));
        let own = origin.map(|origin| {
            echoed
                .chain([(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin)])
                .collect()
        });
        Grant {
            is_preflight: request.method == Method::OPTIONS && asks_first,
            cors: self,
            own,
        }
    }

    /// The value of `Access-Control-Allow-Origin`, if the request's origin is allowed.
    fn allowed_origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        let origin = request.get(header::ORIGIN);
        let Some(origins) = &self.origins else {
            return if self.is_filter {
                origin.cloned()
            } else {
                Some(HeaderValue::from_static("*"))
            };
        };
        let asked = origin?.to_str().ok()?.to_ascii_lowercase();
        let asked = if self.is_filter {
            without_default_port(&asked)
        } else {
            &asked
        };
        // A star stands for one label in an annotation, and for any number in a filter.
        let is_of_name =
            |it: u8| it.is_ascii_alphanumeric() || it == b'-' || (it == b'.' && self.is_filter);
        let is_name = |text: &str| !text.is_empty() && text.bytes().all(is_of_name);
        let is_meant = |allowed: &String| match allowed.split_once('*') {
            Some((start, end)) => asked
                .strip_prefix(start)
                .and_then(|it| it.strip_suffix(end))
                .is_some_and(is_name),
            None => allowed == asked,
        };
        origin.filter(|_| origins.iter().any(is_meant)).cloned()
    }
}

impl Grant<'_> {
    pub fn apply(self, response: &mut HeaderMap) {
        let Grant { cors, own, .. } = self;
        if cors.origins.is_some() || cors.is_filter {
            response.append(header::VARY, HeaderValue::from_static("Origin"));
        }
        if let Some(own) = own {
            response.extend(
                own.into_iter()
                    .chain(cors.headers.iter().cloned())
                    .map(|(name, value)| (Some(name), value)),
            );
        }
    }
}

fn without_default_port(origin: &str) -> &str {
    origin
        .strip_suffix(if origin.starts_with("https:") {
            ":443"
        } else {
            ":80"
        })
        .unwrap_or(origin)
}

fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else {
        return text == "*" || text == "null";
    };
    let host = host.strip_prefix("*.").unwrap_or(host);
    [scheme, host].iter().all(|part| {
        part.bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"-.:[]".contains(&it))
    })
}
