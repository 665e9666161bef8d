//! Every route of the REST listener, with its budget.
//!
//! A handler is reached only through its row, and the [gate](super::gate) takes the row's budget
//! before the handler runs. Every route also has the request timeout, or counts among its tenant's
//! streams, and what it sends counts as [`sending`](super::sending) says.

use apiserver_handlers::images::Operation;
use http::Method;

pub(super) const OPENID_CONFIGURATION: &str = "/.well-known/openid-configuration";
pub(super) const OPENID_KEYS: &str = "/openid/v1/jwks";

pub(super) struct Route {
    method: Methods,
    path: Path,
    pub handler: Handler,
    pub budget: Budget,
}

/// What a request pays before its handler runs. It has no default.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    /// The minimum number of seats that a request takes in its priority level. A large body or list
    /// takes more.
    pub seats: u32,
    /// Whether the handler gets the body, which then costs seats by its size.
    pub has_body: bool,
    /// Whether it takes one of its tenant's few turns. Such handlers have small pools of their own,
    /// which serve in the order of arrival: with turns, one tenant has few requests in front of
    /// another's.
    pub takes_turn: bool,
}

/// A document that is ready, or little work.
pub(super) const LIGHT: Budget = Budget {
    seats: 1,
    has_body: false,
    takes_turn: false,
};
/// A document of megabytes that is made or inflated for the request.
const LARGE: Budget = Budget {
    seats: 2,
    has_body: false,
    takes_turn: false,
};
/// Objects of the Kubernetes API, which pay by their size.
pub(super) const BY_SIZE: Budget = Budget {
    seats: 1,
    has_body: true,
    takes_turn: false,
};
/// A search through many objects, files or machines.
const SEARCH: Budget = Budget {
    seats: 4,
    has_body: false,
    takes_turn: true,
};
/// A run of the controllers and the scheduler on a copy of the cluster.
const SIMULATION: Budget = Budget {
    seats: 10,
    has_body: true,
    takes_turn: true,
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Handler {
    Resource,
    Extension,
    Past,
    Keelson(Keelson),
    Page(Page),
    NotFound,
    MethodNotAllowed,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Keelson {
    Why,
    Flows,
    Backups,
    Observed,
    Plan,
    Trace,
    Spans,
    Servers,
    Machines,
    History(History),
    Images(Operation),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum History {
    Changes,
    Moment,
    Object,
    Deleted,
    Forget,
    Files,
    File,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Page {
    Paths,
    Version,
    Metrics,
    Indicators,
    Health,
    OpenId,
    Discovery,
    OpenApi,
}

#[derive(Clone, Copy, PartialEq)]
enum Methods {
    Get,
    GetOrHead,
    Post,
    Any,
}

#[derive(Clone, Copy)]
enum Path {
    /// With or without slashes at its end.
    Is(&'static str),
    BeginsWith(&'static str),
    Of(Owner),
}

/// Whose a path is, as far as its text alone does not say.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Owner {
    Resource,
    Extension,
    Nobody,
}

pub(super) const HISTORY_FILE: &str = "/keelson/v1/history/files/";

/// The first that matches counts.
static ROUTES: &[Route] = {
    use Methods::*;
    use Path::*;
    const fn route(method: Methods, path: Path, handler: Handler, budget: Budget) -> Route {
        Route {
            method,
            path,
            handler,
            budget,
        }
    }
    const fn history(handler: History) -> Handler {
        Handler::Keelson(Keelson::History(handler))
    }
    const fn images(operation: Operation) -> Handler {
        Handler::Keelson(Keelson::Images(operation))
    }
    &[
        route(Any, BeginsWith("/keelson/v1/at/"), Handler::Past, SEARCH),
        route(Any, Of(Owner::Extension), Handler::Extension, BY_SIZE),
        route(Any, Of(Owner::Resource), Handler::Resource, BY_SIZE),
        route(
            Get,
            Is("/keelson/v1/why"),
            Handler::Keelson(Keelson::Why),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/why/observed"),
            Handler::Keelson(Keelson::Observed),
            LARGE,
        ),
        route(
            Get,
            Is("/keelson/v1/flows"),
            Handler::Keelson(Keelson::Flows),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/backups"),
            Handler::Keelson(Keelson::Backups),
            SEARCH,
        ),
        route(
            Post,
            Is("/keelson/v1/plan"),
            Handler::Keelson(Keelson::Plan),
            SIMULATION,
        ),
        route(
            Get,
            Is("/keelson/v1/trace"),
            Handler::Keelson(Keelson::Trace),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/trace/spans"),
            Handler::Keelson(Keelson::Spans),
            LARGE,
        ),
        route(
            Get,
            Is("/keelson/v1/servers"),
            Handler::Keelson(Keelson::Servers),
            LIGHT,
        ),
        route(
            Get,
            Is("/keelson/v1/machines"),
            Handler::Keelson(Keelson::Machines),
            LARGE,
        ),
        route(
            Get,
            Is("/keelson/v1/history"),
            history(History::Changes),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/history/moment"),
            history(History::Moment),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/history/object"),
            history(History::Object),
            SEARCH,
        ),
        route(
            Get,
            Is("/keelson/v1/history/deleted"),
            history(History::Deleted),
            SEARCH,
        ),
        route(
            Post,
            Is("/keelson/v1/history/forget"),
            history(History::Forget),
            SEARCH,
        ),
        // Servers ask each other for these two, for spans and for what they have observed, so a
        // turn could wait for itself.
        route(
            Get,
            Is("/keelson/v1/history/files"),
            history(History::Files),
            LIGHT,
        ),
        route(Get, BeginsWith(HISTORY_FILE), history(History::File), LARGE),
        route(
            Get,
            Is("/keelson/v1/images"),
            images(Operation::List),
            LARGE,
        ),
        route(
            Get,
            Is("/keelson/v1/images/chunk"),
            images(Operation::Read),
            LARGE,
        ),
        route(
            Post,
            Is("/keelson/v1/images/begin"),
            images(Operation::Begin),
            BY_SIZE,
        ),
        route(
            Post,
            Is("/keelson/v1/images/chunk"),
            images(Operation::Write),
            BY_SIZE,
        ),
        route(
            Post,
            Is("/keelson/v1/images/commit"),
            images(Operation::Commit),
            LARGE,
        ),
        route(
            Post,
            Is("/keelson/v1/images/remove"),
            images(Operation::Remove),
            LARGE,
        ),
        route(
            Any,
            BeginsWith(apiserver_cluster::caller::PREFIX),
            Handler::NotFound,
            LIGHT,
        ),
        route(GetOrHead, Is(""), Handler::Page(Page::Paths), LIGHT),
        route(
            GetOrHead,
            Is("/version"),
            Handler::Page(Page::Version),
            LIGHT,
        ),
        route(
            GetOrHead,
            Is("/metrics"),
            Handler::Page(Page::Metrics),
            METRICS,
        ),
        route(
            GetOrHead,
            Is("/metrics/slis"),
            Handler::Page(Page::Indicators),
            LIGHT,
        ),
        route(
            GetOrHead,
            BeginsWith("/healthz"),
            Handler::Page(Page::Health),
            LIGHT,
        ),
        route(
            GetOrHead,
            BeginsWith("/livez"),
            Handler::Page(Page::Health),
            LIGHT,
        ),
        route(
            GetOrHead,
            BeginsWith("/readyz"),
            Handler::Page(Page::Health),
            LIGHT,
        ),
        route(
            GetOrHead,
            Is(OPENID_CONFIGURATION),
            Handler::Page(Page::OpenId),
            LIGHT,
        ),
        route(
            GetOrHead,
            Is(OPENID_KEYS),
            Handler::Page(Page::OpenId),
            LIGHT,
        ),
        route(
            GetOrHead,
            BeginsWith("/api"),
            Handler::Page(Page::Discovery),
            LIGHT,
        ),
        route(
            GetOrHead,
            BeginsWith("/openapi/"),
            Handler::Page(Page::OpenApi),
            LARGE,
        ),
        route(GetOrHead, BeginsWith(""), Handler::NotFound, LIGHT),
        route(Any, BeginsWith(""), Handler::MethodNotAllowed, LIGHT),
    ]
};

/// Also of the metrics that are relayed at other ports.
pub(super) const METRICS: Budget = LARGE;

pub(super) fn find(method: &Method, path: &str, owner: Owner) -> &'static Route {
    ROUTES
        .iter()
        .find(|route| route.matches(method, path, owner))
        .expect("the last route matches every request")
}

impl Route {
    fn matches(&self, method: &Method, path: &str, owner: Owner) -> bool {
        let has_method = match self.method {
            Methods::Get => method == Method::GET,
            Methods::GetOrHead => method == Method::GET || method == Method::HEAD,
            Methods::Post => method == Method::POST,
            Methods::Any => true,
        };
        has_method
            && match self.path {
                Path::Is(own) => path.trim_end_matches('/') == own,
                Path::BeginsWith(start) => path.starts_with(start),
                Path::Of(own) => own == owner,
            }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gate::MAX_SEATS;

    /// A request that is meant for the route.
    fn example(route: &Route) -> (Method, String, Owner) {
        let method = match route.method {
            Methods::Get | Methods::GetOrHead => Method::GET,
            Methods::Post | Methods::Any => Method::POST,
        };
        match route.path {
            Path::Is(path) => (method, path.to_owned(), Owner::Nobody),
            Path::BeginsWith(start) => (method, format!("{start}x"), Owner::Nobody),
            Path::Of(owner) => (method, "/apis/a/v1/b".to_owned(), owner),
        }
    }

    #[test]
    fn every_route_is_reached_and_has_a_budget() {
        for route in ROUTES {
            let (method, path, owner) = example(route);
            assert!(
                std::ptr::eq(find(&method, &path, owner), route),
                "an earlier route takes {method} {path}"
            );
            assert!(
                (1..=MAX_SEATS as u32).contains(&route.budget.seats),
                "{method} {path} has no budget"
            );
        }
    }

    /// The tests of the server send a request to each path of that table, and see that it waits for
    /// its seats.
    #[test]
    fn the_manual_lists_every_route_with_its_budget() {
        let manual = include_str!("../../../docs/tasks/priority-and-fairness.md");
        for route in ROUTES
            .iter()
            .filter(|route| !matches!(route.handler, Handler::NotFound | Handler::MethodNotAllowed))
        {
            let name = match route.path {
                Path::Is("") => "`/`".to_owned(),
                Path::Is(path) => format!("`{path}`"),
                Path::BeginsWith(start) => format!("`{start}…`"),
                Path::Of(Owner::Extension) => "extension API servers".to_owned(),
                Path::Of(_) => "Resources".to_owned(),
            };
            let name = if route.method == Methods::Post {
                name.replacen('`', "`POST ", 1)
            } else {
                name
            };
            let Budget {
                seats, takes_turn, ..
            } = route.budget;
            let cost = format!("| {seats} | {} |", if takes_turn { "yes" } else { "no" });
            let is_listed = manual
                .lines()
                .any(|row| row.contains(&name) && row.ends_with(&cost));
            assert!(
                is_listed,
                "docs/tasks/priority-and-fairness.md has no row with {name} that ends with {cost}"
            );
        }
    }
}
