//! What the gateway has learned about a client, and the headers that tell the backend.

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName};
use http::request::Parts;
use keelson_routing::header_names::{canonical, is_set_by_gateway};
use keelson_routing::middleware::Variables;

use super::asked::Asked;
use super::client_certificate::Checked;
use super::failure::Failure;
use super::headers::{self, Client};
use super::routing::Routed;
use super::sign_on::Reply;

/// They are in the order of [`Checked::values`].
const OF_CERTIFICATE: [&str; 4] = [
    "ssl-client-verify",
    "ssl-client-subject-dn",
    "ssl-client-issuer-dn",
    "ssl-client-cert",
];

#[derive(Default)]
pub struct Identity {
    pub certificate: Option<Arc<Checked>>,
    /// The user whose password the client has given.
    pub user: Option<String>,
    pub sign_on: Option<Box<Reply>>,
}

impl Identity {
    pub fn variables<'a>(
        &'a self,
        asked: &'a Asked<'_>,
        routed: &'a Routed,
        request: &'a Parts,
    ) -> Variables<'a> {
        let Client {
            address: client,
            https,
            ..
        } = asked.client;
        Variables {
            https,
            host: asked.host,
            authority: asked.authority.to_str().unwrap_or(asked.host),
            path: &asked.path.sent,
            client,
            request,
            rule: &routed.rule,
            user: self.user.as_deref().unwrap_or_default(),
            certificate: self
                .certificate
                .as_ref()
                .map_or(&[], |checked| &checked.values),
        }
    }

    /// The sign-on server gets these headers too, so they are set before it is asked.
    pub fn tell_certificate(&self, request: &mut HeaderMap) {
        let Some(checked) = &self.certificate else {
            return;
        };
        let names = &OF_CERTIFICATE[..3 + usize::from(checked.by.0.passes_certificate)];
        request.extend(
            names
                .iter()
                .copied()
                .map(HeaderName::from_static)
                .zip(checked.values.iter().cloned()),
        );
    }

    /// Puts the headers of the sign-on and of the snippet in the place of the client's own.
    pub fn tell_backend(
        &self,
        asked: &Asked<'_>,
        routed: &Routed,
        request: &mut Parts,
    ) -> Result<(), Failure> {
        let middleware = routed.middleware();
        let of_sign_on = middleware
            .sign_on
            .as_ref()
            .map_or(&[][..], |it| &it.response_headers);
        // A snippet can pass on a header that is removed below, as by
        // `proxy_set_header Authorization $http_authorization`.
        let of_snippet = match &middleware.snippet {
            Some(snippet) => headers::expand(
                &snippet.request_headers,
                &self.variables(asked, routed, request),
            )?,
            None => Vec::new(),
        };
        let request = &mut request.headers;
        if routed.rule.settings.basic_auth.is_some() {
            request.remove(header::AUTHORIZATION);
        }
        if let Some(vouched) = &routed.vouched {
            headers::remove_where(request, |name| vouched.contains(&*canonical(name)));
        }
        // As in nginx, a snippet's value goes after the gateway's own.
        let replaced = of_snippet
            .iter()
            .map(|(name, _)| *name)
            .filter(|name| !is_set_by_gateway(&canonical(name.as_str())));
        headers::remove_alike(request, replaced.chain(of_sign_on));
        let reply = self.sign_on.as_ref().map(|reply| &reply.headers);
        let replied = of_sign_on.iter().flat_map(|name| {
            reply
                .into_iter()
                .flat_map(move |all| all.get_all(name))
                .map(move |value| (name, value.clone()))
        });
        for (name, value) in replied
            .chain(of_snippet)
            .filter(|(_, value)| !value.is_empty())
        {
            if name == header::HOST {
                request.insert(name, value);
            } else if !request.get_all(name).iter().any(|known| *known == value) {
                request.append(name, value);
            }
        }
        Ok(())
    }
}
