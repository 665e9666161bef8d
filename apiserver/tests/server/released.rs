//! A program that was written against the first release, by the names that it had.

use std::sync::Arc;

use apiserver::authentication::Authenticator;
use apiserver::authorization::{Attributes, Authorizer, Decision, SystemRules};
use apiserver::kinds::validation::{Errors, Path};
use apiserver::kinds::{self, fields::Fields};
use apiserver::registry::{Action, Kind, Registry, ScalePaths, SelectableField, Subresource};
use apiserver::user::User;
use serde_json::json;

#[test]
fn the_registry_lends_its_kinds() {
    let registry = Registry::new(vec![kinds::endpoints::kind()]);
    let found: [Option<&Arc<Kind>>; 3] = [
        registry.find("", "v1", "endpoints"),
        registry.find_resource("", "endpoints"),
        registry.find_kind("", "Endpoints"),
    ];
    assert!(found.iter().all(|kind| kind.is_some_and(|kind| Arc::ptr_eq(kind, &registry.kinds()[0]))));
    assert!(registry.serves_group_version("", "v1") && !registry.serves_group_version("apps", "v1"));
}

#[test]
fn rules_are_found_below_kinds() {
    let (object, path, mut errors) = (json!({ "ip": "127.0.0.1" }), Path::root("ip"), Errors::default());
    kinds::pod::spec::ip(object.text("ip"), &path, &mut errors);
    assert_eq!(errors.len(), 0);
    kinds::endpoints::reachable_ip(object.text("ip"), &path, &mut errors);
    assert_eq!(errors.len(), 1);
}

#[test]
fn an_authorizer_needs_one_function() {
    struct Everybody;
    impl Authorizer for Everybody {
        fn authorize(&self, _: &Attributes<'_>) -> Decision {
            Decision::Allowed
        }
    }
    assert!(Everybody.rights(&User::new("bob", &[]), "").is_incomplete);
}

#[test]
fn the_first_rules_authorize_without_a_cluster() {
    let may = |name: &str, group: &str, verb, resource, path| {
        let user = &User::new(name, &[group, User::AUTHENTICATED]);
        let asked = Attributes { user, verb, group: "", resource, subresource: "", namespace: "", name: "", path };
        SystemRules.authorize(&asked) == Decision::Allowed
    };
    assert!(may("ada", User::MASTERS, "delete", "secrets", ""));
    assert!(may("system:node:a", "system:nodes", "list", "pods", ""));
    assert!(may("system:kube-scheduler", "", "list", "nodes", ""));
    assert!(may("bob", "", "get", "", "/api") && !may("bob", "", "list", "pods", ""));
}

#[test]
fn a_kind_is_described_by_literals() {
    let field = SelectableField { name: "spec.hull".into(), read: |ship| ship["spec"].text("hull").to_owned() };
    assert_eq!((field.read)(&json!({ "spec": { "hull": "oak" } })), "oak");
    let paths = ScalePaths { spec_replicas: &["spec", "crew"], status_replicas: &["status", "crew"], selector: &[] };
    assert!(
        matches!(Subresource::scale(paths).action, Action::Scale(paths) if paths.fields().spec_replicas == "spec.crew")
    );
}

#[test]
fn an_authenticator_needs_no_files() {
    assert!(Authenticator::default().service_accounts().is_none());
}
