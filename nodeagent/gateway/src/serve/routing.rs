//! Finds the rule of a request. A search that may take long leaves the thread that serves
//! everybody.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, StatusCode};
use keelson_routing::budget::{Budget, Exceeded};
use keelson_routing::middleware::{Canary, Choice, Middleware};
use keelson_routing::path::Path;
use keelson_routing::rule::{Filters, Rule, Weighted};
use keelson_routing::vouched::Vouched;

use super::backend::Backend;
use super::failure::{Failure, MISDIRECTED};
use super::peer::Peer;
use super::tls::Greeting;
use super::{Purpose, Routes, SignOnKey, choose, headers};

/// Bytes of a request's path, query and headers. Where namespaces share a host, the rules of one
/// are tried on the requests of another, so ordinary requests must not wait behind large ones.
const ORDINARY: usize = 2048;
const NOT_FOUND: Failure = Failure::new(StatusCode::NOT_FOUND, "no route has this host and path");
const TOO_COSTLY: Failure = Failure::new(
    StatusCode::URI_TOO_LONG,
    "the request is too long for the rules of this host",
);
const BUSY: Failure = Failure::new(
    StatusCode::SERVICE_UNAVAILABLE,
    "too many requests wait for the rules of this host",
);

/// What a request keeps of the table, which may be replaced while it is served.
pub struct Routed {
    pub rule: Arc<Rule>,
    pub redirects_to_https: bool,
    pub backend: Option<Arc<Backend>>,
    pub sign_on: Option<Arc<Backend>>,
    pub vouched: Option<Vouched>,
    middleware: Option<Arc<Middleware>>,
    backend_filters: Option<Arc<Filters>>,
    /// If the rule rewrites the path: the new one, or None if that is not allowed.
    pub rewritten: Option<Option<String>>,
}

impl Routed {
    pub fn middleware(&self) -> &Middleware {
        self.middleware.as_deref().unwrap_or(Middleware::NONE)
    }

    pub fn filters(&self) -> impl Iterator<Item = &Filters> {
        [
            Some(&self.rule.settings.filters),
            self.backend_filters.as_deref(),
        ]
        .into_iter()
        .flatten()
    }

    pub fn edit_response(&self, headers: &mut HeaderMap) {
        self.filters()
            .flat_map(|filters| &filters.response)
            .for_each(|edit| edit.apply(headers));
    }
}

struct Search<'a> {
    peer: &'a Peer,
    host: &'a str,
    path: &'a Path<'a>,
    request: &'a Parts,
}

pub async fn route(
    peer: &Arc<Peer>,
    host: &str,
    path: &Path<'_>,
    request: &Parts,
) -> Result<Routed, Failure> {
    let outcome = Search {
        peer,
        host,
        path,
        request,
    }
    .run(&peer.server.routes.load(), Budget::brief());
    let Exceeded(namespace) = match outcome {
        Ok(routed) => return routed,
        Err(exceeded) => exceeded,
    };
    let of_headers = request
        .headers
        .values()
        .map(|value| value.len())
        .sum::<usize>();
    let size = request
        .uri
        .path_and_query()
        .map_or(0, |target| target.as_str().len())
        + of_headers;
    let turns = if size <= ORDINARY {
        &peer.server.searches
    } else {
        &peer.server.large_searches
    };
    let (own, host, request) = (peer.clone(), host.to_owned(), request.clone());
    let search = move || {
        let path = Path::read(request.uri.path()).ok_or(NOT_FOUND)?;
        let outcome = Search {
            peer: &own,
            host: &host,
            path: &path,
            request: &request,
        }
        .run(&own.server.routes.load_full(), Budget::ample());
        outcome.unwrap_or(Err(TOO_COSTLY))
    };
    // Boxed, so that other requests do not carry its state.
    Box::pin(turns.run(&namespace, search))
        .await
        .unwrap_or(Err(BUSY))
}

impl Search<'_> {
    fn run(
        &self,
        routes: &Routes,
        mut budget: Budget,
    ) -> Result<Result<Routed, Failure>, Exceeded> {
        let destination = self.peer.destination;
        let site = routes.table.site(destination.ip(), destination.port());
        let Some(frontend) = routes
            .table
            .frontends
            .get(&site)
            .filter(|frontend| frontend.tls == self.peer.tls)
        else {
            return Ok(Err(NOT_FOUND));
        };
        // Its backend ends TLS itself, so it cannot be reached on a connection that was opened for
        // another host.
        if self
            .peer
            .greeting
            .as_ref()
            .is_some_and(|it| it.name != self.host && frontend.passthrough(self.host).is_some())
        {
            return Ok(Err(MISDIRECTED));
        }
        let Some(entry) =
            frontend.route_within(self.host, &self.path.matched, self.request, &mut budget)?
        else {
            return Ok(Err(NOT_FOUND));
        };
        // The plan cannot know which other names lead back to a gateway.
        let protected_host = self.request.headers.get(headers::SIGN_ON_FOR);
        if protected_host
            .is_some_and(|protected| !frontend.may_sign_on(entry, self.host, protected.as_bytes()))
        {
            return Ok(Err(Failure::new(
                StatusCode::NOT_FOUND,
                "no route is meant for this request of a sign-on",
            )));
        }
        // A browser uses a connection for all hosts of its certificate, and connects anew after 421
        // (RFC 9113, section 9.1.1).
        let is_borrowed = |it: &Greeting| {
            it.name != self.host
                && frontend.is_foreign(&it.name, entry)
                && it.vouches_for(self.host)
        };
        if self.peer.greeting.as_ref().is_some_and(is_borrowed) {
            return Ok(Err(MISDIRECTED));
        }
        let (rule, middleware) = (
            entry.rule.clone(),
            entry.middleware.as_deref().unwrap_or(Middleware::NONE),
        );
        let chosen = match (&middleware.canary, &entry.rule.backends[..]) {
            (Some(canary), [primary, other]) => {
                let takes =
                    self.is_for_canary(canary, &rule, [primary, other], routes, &mut budget);
                Some(
                    if takes.ok_or_else(|| Exceeded(rule.origin.key.namespace.clone()))? {
                        other
                    } else {
                        primary
                    },
                )
            }
            _ => choose(&entry.rule.backends),
        };
        let backend_filters = chosen.and_then(|chosen| chosen.filters.clone());
        let rewrite = backend_filters
            .as_ref()
            .and_then(|it| it.path.as_ref())
            .or(rule.settings.filters.path.as_ref());
        Ok(Ok(Routed {
            rewritten: rewrite.map(|rewrite| rewrite.apply(&rule.matcher, self.path)),
            redirects_to_https: entry.redirects_to_https,
            backend: chosen
                .and_then(|chosen| routes.backend(chosen.target.as_ref()?, Purpose::of(&rule)))
                .cloned(),
            sign_on: middleware
                .sign_on
                .as_ref()
                .and_then(|it| routes.sign_on.get(&SignOnKey::of(&rule, it, &site)))
                .cloned(),
            vouched: chosen
                .and_then(|chosen| routes.vouched.get(&chosen.target.as_ref()?.service))
                .cloned(),
            middleware: entry.middleware.clone(),
            backend_filters,
            rule,
        }))
    }

    /// An affinity cookie goes first, then the header, the cookie and the weight. None if the
    /// budget does not suffice.
    fn is_for_canary(
        &self,
        canary: &Canary,
        rule: &Rule,
        both: [&Weighted; 2],
        routes: &Routes,
        budget: &mut Budget,
    ) -> Option<bool> {
        let own = &self.request.headers;
        let wanted = Vec::from_iter(headers::remembered(own, rule.settings.affinity.as_ref()));
        let [(_, stays_with_primary), (has_endpoints, stays_with_canary)] = both.map(|it| {
            it.target
                .as_ref()
                .and_then(|target| routes.backend(target, Purpose::of(rule)))
                .map_or((false, false), |it| it.has(&wanted))
        });
        if stays_with_primary || stays_with_canary || !has_endpoints {
            return Some(stays_with_canary && !stays_with_primary);
        }
        let cookie = canary
            .cookie
            .as_ref()
            .and_then(|name| headers::cookie(own, name))
            .unwrap_or_default();
        let decided = [
            canary.by_header(own, budget)?,
            Choice::named(cookie.as_bytes()),
        ]
        .into_iter()
        .find(|it| *it != Choice::Undecided);
        Some(decided.map_or_else(
            || rand::random_range(0..canary.total) < canary.weight,
            |choice| choice == Choice::Canary,
        ))
    }
}
