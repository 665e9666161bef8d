//! What a request asks for, once it is known to be well formed, and the URLs that are made of that.

use http::{HeaderValue, Response, Uri};
use keelson_routing::path::Path;
use keelson_routing::rule::{Redirect, Rule};

use super::download::Content;
use super::failure::{BAD_PATH, Failure, LONG_REDIRECT};
use super::headers::Client;
use super::peer::Peer;
use super::replies::redirect;

/// A URL may name `$request_uri` any number of times.
const MAX_LOCATION_LENGTH: usize = 128 << 10;

pub struct Asked<'a> {
    pub peer: &'a Peer,
    pub client: Client,
    pub host: &'a str,
    pub authority: &'a HeaderValue,
    pub path: Path<'a>,
    pub uri: &'a Uri,
}

impl Asked<'_> {
    /// As in nginx, a new path that ends in `?` drops the query.
    pub fn with_query(&self, path: &str) -> String {
        match (path.strip_suffix('?'), self.uri.query()) {
            (None, Some(query)) => format!(
                "{path}{}{query}",
                if path.contains('?') { '&' } else { '?' }
            ),
            (bare, _) => bare.unwrap_or(path).to_owned(),
        }
    }

    /// The path and the query for the backend.
    pub fn uri(&self, rewritten: Option<&Option<String>>) -> Result<Uri, Failure> {
        let new = match (rewritten, self.uri.path_and_query()) {
            (Some(path), _) => self.with_query(path.as_ref().ok_or(BAD_PATH)?),
            (None, Some(same)) if self.path.sent == self.uri.path() => {
                return Ok(same.clone().into());
            }
            (None, _) => self.with_query(&self.path.sent),
        };
        new.try_into().map_err(|_| BAD_PATH)
    }

    pub fn redirect(&self, wanted: &Redirect, rule: &Rule) -> Result<Response<Content>, Failure> {
        match wanted {
            Redirect::To { code, url } => {
                let target = self.with_query(&self.path.sent);
                if url.len() + url.matches("$request_uri").count() * target.len()
                    > MAX_LOCATION_LENGTH
                {
                    return Err(LONG_REDIRECT);
                }
                redirect(*code, url.replace("$request_uri", &target))
            }
            Redirect::Changed {
                code,
                https,
                host,
                port,
                path,
            } => {
                let (scheme, usual) = if https.unwrap_or(self.client.https) {
                    ("https", 443)
                } else {
                    ("http", 80)
                };
                let is_same_port = https.is_none() && self.client.https == self.peer.tls;
                let port = port.unwrap_or(if is_same_port {
                    self.peer.destination.port()
                } else {
                    usual
                });
                let port = if port == usual {
                    String::new()
                } else {
                    format!(":{port}")
                };
                let path = match path {
                    Some(rewrite) => {
                        self.with_query(&rewrite.apply(&rule.matcher, &self.path).ok_or(BAD_PATH)?)
                    }
                    None => self.with_query(&self.path.sent),
                };
                redirect(
                    *code,
                    format!(
                        "{scheme}://{}{port}{path}",
                        host.as_deref().unwrap_or(self.host)
                    ),
                )
            }
        }
    }
}
