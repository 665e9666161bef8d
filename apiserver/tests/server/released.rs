//! A program that was written against the first release, by the names that it had.

use std::sync::Arc;

use apiserver::authorization::{Attributes, Authorizer, Decision};
use apiserver::kinds::validation::{Errors, Path};
use apiserver::kinds::{self, fields::Fields};
use apiserver::registry::{Kind, Registry};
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
