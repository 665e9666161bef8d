//! ClusterRoles with an aggregationRule: their rules are those of all roles that it selects.
//!
//! Every server does it after each change of a ClusterRole. They come to the same result, so the
//! second writes nothing.

use std::time::Duration;

use apiserver_auth::authorization::GROUP;
use apiserver_cache::Snapshot;
use apiserver_cluster::Cluster;
use apiserver_cluster::request::Request;
use apiserver_validation::fields::{Fields, same};
use keelson_objects::meta;
use keelson_objects::selector::label::Selector;
use serde_json::Value;

/// Changes that come within this time are synced together.
const PAUSE: Duration = Duration::from_millis(50);
/// A role may consist of roles that consist of others; so deep this may go.
const DEPTH: usize = 16;

/// Brings all aggregated roles up to date whenever a ClusterRole has changed.
pub(super) async fn keep(cluster: &Cluster) {
    let Some(kind) = cluster.registry().served_resource(GROUP, "clusterroles") else {
        return std::future::pending().await;
    };
    let mut changes = cluster.cache().changes(&kind);
    loop {
        run(cluster).await;
        tokio::time::sleep(PAUSE).await;
        if changes.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

pub(super) async fn run(cluster: &Cluster) {
    let Some(kind) = cluster.registry().served_resource(GROUP, "clusterroles") else {
        return;
    };
    for (name, rules) in plan(relevant(&cluster.cache().snapshot(&kind))) {
        let set = |role: &mut Value| {
            role["rules"] = rules.clone();
            Ok(())
        };
        let request = Request::to_create(&kind, "", &name, &Value::Null);
        // A role that is gone meanwhile needs no rules; after anything else the next change brings
        // another try.
        match cluster.modify(&request, &kind, "", &name, set).await {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(%error, name, "an aggregated role stays as it was")
            }
            _ => {}
        }
    }
}

/// The aggregated roles and those that they select; few of many, so the others are not parsed.
fn relevant(roles: &Snapshot) -> Vec<Value> {
    const MARK: &[u8] = b"\"aggregationRule\"";
    let is_marked = |json: &[u8]| json.windows(MARK.len()).any(|window| window == MARK);
    let wholes: Vec<Value> = roles
        .iter()
        .filter(|role| is_marked(&role.to_json()))
        .filter_map(|role| role.value().ok())
        .collect();
    let selectors: Vec<Selector> = wholes.iter().flat_map(selectors).collect();
    let is_part = |name: &str| !wholes.iter().any(|whole| meta::name(whole) == name);
    let parts = roles.iter().filter(|role| {
        selectors
            .iter()
            .any(|selector| selector.matches(role.as_ref()))
    });
    let parts: Vec<Value> = parts
        .filter(|role| is_part(role.name()))
        .filter_map(|role| role.value().ok())
        .collect();
    wholes.into_iter().chain(parts).collect()
}

fn selectors(role: &Value) -> Vec<Selector> {
    let selectors = role
        .sub("aggregationRule")
        .items("clusterRoleSelectors")
        .iter();
    selectors
        .filter_map(|selector| Selector::from_value(selector).ok())
        .collect()
}

/// The roles whose rules are not what they should be, with the right ones.
fn plan(mut roles: Vec<Value>) -> Vec<(String, Value)> {
    roles.sort_by(|left, right| meta::name(left).cmp(meta::name(right)));
    let wholes: Vec<(usize, Vec<Selector>)> = roles
        .iter()
        .enumerate()
        .filter(|(_, role)| role.present("aggregationRule"))
        .map(|(index, role)| (index, selectors(role)))
        .collect();
    let before = roles.clone();
    for _ in 0..DEPTH {
        let mut is_stable = true;
        for (whole, selectors) in &wholes {
            let rules = gathered(&roles, *whole, selectors);
            if !same(roles[*whole].sub("rules"), &rules) {
                roles[*whole]["rules"] = rules;
                is_stable = false;
            }
        }
        if is_stable {
            break;
        }
    }
    let changed = wholes
        .iter()
        .filter(|(whole, _)| !same(roles[*whole].sub("rules"), before[*whole].sub("rules")));
    changed
        .map(|(whole, _)| {
            (
                meta::name(&roles[*whole]).to_owned(),
                roles[*whole].sub("rules").clone(),
            )
        })
        .collect()
}

fn gathered(roles: &[Value], whole: usize, selectors: &[Selector]) -> Value {
    let mut rules: Vec<Value> = Vec::new();
    for selector in selectors {
        let parts = roles
            .iter()
            .enumerate()
            .filter(|(index, role)| *index != whole && selector.matches(*role));
        for rule in parts.flat_map(|(_, role)| role.items("rules")) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    rules.into()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rule(resource: &str) -> Value {
        json!({ "verbs": ["get"], "apiGroups": [""], "resources": [resource] })
    }

    #[test]
    fn a_role_is_made_of_all_that_it_selects() {
        let whole = |name: &str, selects: &str, part_of: &str| {
            let selector = json!({ "matchLabels": { selects: "true" } });
            json!({ "metadata": { "name": name, "labels": { part_of: "true" } },
                "aggregationRule": { "clusterRoleSelectors": [selector] } })
        };
        let part = |name: &str, of: &str| json!({ "metadata": { "name": name, "labels": { of: "true" } }, "rules": [rule(name)] });
        let roles = vec![
            whole("admin", "to-admin", "none"),
            whole("view", "to-view", "to-admin"),
            part("pods", "to-view"),
            part("secrets", "to-admin"),
            part("others", "none"),
        ];
        let plan = plan(roles.clone());
        let expected = [
            ("admin".to_owned(), json!([rule("secrets"), rule("pods")])),
            ("view".to_owned(), json!([rule("pods")])),
        ];
        assert_eq!(plan, expected);

        let mut done = roles;
        done[0]["rules"] = expected[0].1.clone();
        done[1]["rules"] = expected[1].1.clone();
        assert!(super::plan(done).is_empty());
    }
}
