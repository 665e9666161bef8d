//! What is done with a request between finding its rule and sending it on, beyond the rule's own
//! settings.
//!
//! Some of it comes from other objects than the rule's: client certificates hold for a whole host,
//! and a canary is an Ingress of its own. So the plan puts it together, and it stands beside the
//! rule in the table.

mod authority;
mod canary;
mod client_auth;
mod cors;
mod sign_on;

use std::sync::Arc;
use std::time::Duration;

pub use authority::{Authority, Rejection};
pub use canary::{Canary, Choice};
pub use client_auth::{ClientAuth, Verification};
pub use cors::{Cors, Grant};
use ipnet::IpNet;
pub use sign_on::{SignOn, SignOnServer};

use crate::annotation_reader::Reader;
use crate::rule::Target;
use crate::snippets::Snippet;
pub use crate::template::{Template, Variables};

/// `"true"` on an Ingress or a route compresses its responses.
pub(crate) const COMPRESS: &str = "keelson.dev/compress";

#[derive(Clone, Debug, Default)]
pub struct Middleware {
    pub client_auth: Option<Arc<ClientAuth>>,
    pub cors: Option<Arc<Cors>>,
    pub limits: Option<Arc<Limits>>,
    pub sign_on: Option<Arc<SignOn>>,
    /// The contents of the `configuration-snippet` annotation.
    pub snippet: Option<Arc<Snippet>>,
    pub server_snippet: Option<Arc<Snippet>>,
    /// An allowed address, a password or a sign-on is enough without the others.
    pub is_satisfied_by_any: bool,
    /// Its Service is the rule's second backend, with the weight 0.
    pub canary: Option<Arc<Canary>>,
    /// A body without a length is read to its end first, so that the backend gets one.
    pub buffers: bool,
    pub compresses: bool,
    pub mirrors: Vec<Mirror>,
}

/// A backend that gets copies of requests. Its responses are discarded.
#[derive(Clone, Debug)]
pub struct Mirror {
    pub target: Target,
    /// The fraction of requests to mirror, from 0 to 1.
    pub share: f64,
}

impl Middleware {
    pub const NONE: &Middleware = &Middleware {
        client_auth: None,
        cors: None,
        limits: None,
        sign_on: None,
        snippet: None,
        server_snippet: None,
        is_satisfied_by_any: false,
        canary: None,
        buffers: false,
        compresses: false,
        mirrors: Vec::new(),
    };

    pub(crate) fn read(reader: &mut Reader<'_>, namespace: &str) -> Middleware {
        Middleware {
            client_auth: ClientAuth::read(reader, namespace).map(Arc::new),
            cors: Cors::read(reader).map(Arc::new),
            limits: Limits::read(reader).map(Arc::new),
            sign_on: SignOn::read(reader).map(Arc::new),
            is_satisfied_by_any: reader.one_of("satisfy", &["all", "any"]) == Some("any"),
            buffers: reader.one_of("proxy-request-buffering", &["on", "off"]) == Some("on"),
            ..Middleware::default()
        }
    }

    /// None if it does nothing, as for most rules.
    pub(crate) fn shared(self) -> Option<Arc<Middleware>> {
        let Middleware {
            client_auth,
            cors,
            limits,
            sign_on,
            snippet,
            server_snippet,
            is_satisfied_by_any,
            canary,
            buffers,
            compresses,
            mirrors,
        } = &self;
        let parts = [
            client_auth.is_some(),
            cors.is_some(),
            limits.is_some(),
            sign_on.is_some(),
            snippet.is_some(),
            server_snippet.is_some(),
            canary.is_some(),
        ];
        (parts.contains(&true)
            || *is_satisfied_by_any
            || *buffers
            || *compresses
            || !mirrors.is_empty())
        .then(|| Arc::new(self))
    }
}

/// What one client may ask of one Ingress on one node.
#[derive(Debug, Default)]
pub struct Limits {
    /// The rate limits per second and per minute.
    pub rates: [Option<Rate>; 2],
    pub concurrent: Option<u32>,
    pub exempt: Vec<IpNet>,
}

#[derive(Clone, Copy, Debug)]
pub struct Rate {
    /// Between two requests.
    pub interval: Duration,
    /// How far a client may be ahead of that pace.
    pub burst: Duration,
}

impl Limits {
    fn read(reader: &mut Reader<'_>) -> Option<Limits> {
        let multiplier = reader.number("limit-burst-multiplier").unwrap_or(5);
        let rates = [("limit-rps", 1), ("limit-rpm", 60)].map(|(name, seconds)| {
            let (count, period) = (
                reader.number(name).filter(|count| *count > 0)?,
                Duration::from_secs(seconds),
            );
            Some(Rate {
                interval: period / count,
                burst: period * multiplier,
            })
        });
        let concurrent = reader
            .number("limit-connections")
            .filter(|count| *count > 0);
        let exempt = reader
            .ranges("limit-allowlist")
            .or(reader.ranges("limit-whitelist"))
            .unwrap_or_default();
        (concurrent.is_some() || rates.iter().any(Option::is_some)).then_some(Limits {
            rates,
            concurrent,
            exempt,
        })
    }
}
