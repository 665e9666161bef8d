//! From the DNS queries of a pod that failed to the lookups that failed.
//!
//! A resolver tries a name with each search domain and by itself, and stops at the first that
//! exists. So a lookup has failed if all of its tries have, and most failed queries mean nothing.

use std::collections::BTreeMap;

use keelson_grpc::observation::Lookup;

/// Each with the name that the application asked for. `domain` is the cluster's.
pub fn failed<'a>(
    queries: impl Iterator<Item = &'a Lookup>,
    searches: &[String],
    domain: &str,
    pod_uid: &str,
) -> Vec<Lookup> {
    let queries: BTreeMap<&str, &Lookup> =
        queries.map(|query| (query.name.as_str(), query)).collect();
    let searches: Vec<String> = searches
        .iter()
        .map(|it| it.trim_end_matches('.').to_ascii_lowercase())
        .collect();
    let (mut unexplained, mut lookups) = (queries.clone(), BTreeMap::new());
    let below = |name: &'a str, parent: &str| name.strip_suffix(parent)?.strip_suffix('.');
    for name in queries
        .keys()
        .filter_map(|name| below(name, searches.first()?))
    {
        let tries: Vec<String> = searches
            .iter()
            .map(|search| format!("{name}.{search}"))
            .collect();
        // With a single try the name may have been written in full. That is decided below.
        if tries
            .get(1)
            .is_some_and(|second| !queries.contains_key(second.as_str()))
            && is_of_service(&tries[0], domain)
        {
            continue;
        }
        // BusyBox never tries a name without a dot by itself.
        let last = queries.get(name).or_else(|| {
            queries
                .get(tries[0].as_str())
                .filter(|_| !name.contains('.'))
        });
        if tries
            .iter()
            .all(|tried| queries.contains_key(tried.as_str()))
        {
            lookups.extend(last.map(|last| (name, *last)));
        }
        for tried in tries.iter().map(String::as_str).chain([name]) {
            unexplained.remove(tried);
        }
    }
    // What is left was asked for as it is, or is a part of a search whose other tries have been
    // displaced.
    let is_part = |name: &'a str| match below(name, domain) {
        Some(_) => {
            !is_of_service(name, domain)
                || searches
                    .iter()
                    .any(|it| queries.contains_key(&*format!("{name}.{it}")))
        }
        None => searches
            .iter()
            .any(|search| below(name, search).is_some_and(|start| start.contains('.'))),
    };
    lookups.extend(unexplained.into_iter().filter(|(name, _)| !is_part(name)));
    // `db` and `db.shop.svc.cluster.local` are the same mistake.
    let is_repeated = |name: &'a str| {
        searches
            .first()
            .and_then(|first| below(name, first))
            .is_some_and(|it| lookups.contains_key(it))
    };
    let named = |(name, query): (&&str, &&Lookup)| {
        // The cluster's own names are not asked of other servers.
        let is_server_failure = query.is_server_failure && name.contains('.');
        Lookup {
            client: pod_uid.to_owned(),
            name: (*name).to_owned(),
            is_server_failure,
            seen: query.seen,
        }
    };
    lookups
        .iter()
        .filter(|(name, _)| !is_repeated(name))
        .map(named)
        .collect()
}

/// `SERVICE.NAMESPACE.svc.DOMAIN`.
fn is_of_service(name: &str, domain: &str) -> bool {
    let start = name
        .strip_suffix(domain)
        .and_then(|start| start.strip_suffix(".svc."));
    start.is_some_and(|start| start.split('.').count() == 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A C stands for the cluster's domain.
    fn lookups(names: &str) -> Vec<String> {
        let query = |name: &str| Lookup {
            name: name.replace('C', "cluster.local"),
            ..Lookup::default()
        };
        let queries: Vec<Lookup> = names.split_whitespace().map(query).collect();
        let searches = [
            "shop.svc.cluster.local",
            "svc.cluster.local",
            "cluster.local",
            "Corp.lan.",
        ]
        .map(str::to_owned);
        let found = failed(queries.iter(), &searches, "cluster.local", "uid");
        found
            .into_iter()
            .map(|lookup| lookup.name.replace("cluster.local", "C"))
            .collect()
    }

    fn searched(name: &str) -> String {
        format!("{name}.shop.svc.C {name}.svc.C {name}.C {name}.corp.lan")
    }

    #[test]
    fn a_search_that_ends_with_an_address_has_not_failed() {
        let successes = [
            "db.other.shop.svc.C".to_owned(),
            "db.other.svc.shop.svc.C db.other.svc.svc.C".to_owned(),
            "nas.shop.svc.C nas.svc.C nas.C".to_owned(),
            searched("example.com"),
            searched("db.other.svc.C"),
            // With ndots:1 the name itself comes first.
            "db.other db.other.shop.svc.C".to_owned(),
            // The first tries have been displaced.
            "www.example.com.svc.C example.com.C example.com.corp.lan".to_owned(),
        ];
        for names in successes {
            assert_eq!(lookups(&names), [""; 0], "{names}");
        }
    }

    #[test]
    fn a_lookup_has_failed_when_all_of_its_tries_have() {
        for name in [
            "db",
            "db.other",
            "exampel.com",
            "db.other.svc.C",
            "db.shop.svc.C",
            "web-0.web",
            "db.corp.lan",
        ] {
            assert_eq!(lookups(&format!("{} {name}", searched(name))), [name]);
        }
        assert_eq!(lookups(&searched("db")), ["db"]);
        for name in ["db.shop.svc.C", "db.other.svc.C", "exampel.com"] {
            assert_eq!(lookups(name), [name]);
        }
    }
}
