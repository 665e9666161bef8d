use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::catalog::{Catalog, Content, Image};
use crate::documents::{Blob, MAX_IMAGE_BYTES, Walk};
use crate::names::{Digest, Scope, pushed_name};
use crate::placement::{self, Plan};
use crate::protocol::Route;

/// Each letter is a node.
fn nodes(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

fn image(namespace: &str, name: &str, holders: &str) -> Image {
    Image {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        content: Content { scope: Scope::cluster(), top: Blob::of(namespace.as_bytes()) },
        bytes: 1,
        pushed: String::new(),
        holders: nodes(holders),
    }
}

#[test]
fn a_namespace_gets_its_own_images_and_those_of_the_cluster() {
    let catalog =
        Catalog { images: vec![image("", "r:5/a:1", ""), image("shop", "r:5/a:1", ""), image("shop", "r:5/b:1", "")] };
    let by_digest = format!("r:5/a@{}", Digest::of(b"shop"));
    for (namespace, name, owner) in [
        ("shop", "r:5/a:1", Some("shop")),
        ("blog", "r:5/a:1", Some("")),
        ("blog", "r:5/b:1", None),
        ("shop", "r:5/a:2", None),
        ("shop", &by_digest, Some("shop")),
        ("blog", &by_digest, None),
    ] {
        assert_eq!(catalog.resolve(namespace, name).map(|image| image.namespace.as_str()), owner, "{namespace} {name}");
    }
}

#[test]
fn a_full_namespace_can_replace_its_images_and_stops_no_other() {
    let mut catalog = Catalog::default();
    let added = (0..200).take_while(|tag| catalog.insert(image("shop", &format!("r/a:{tag}"), "")).is_ok()).count();
    assert_eq!(added, 100);
    assert_eq!(catalog.insert(image("shop", "r/a:0", "a")).and(catalog.insert(image("blog", "r/a:0", ""))), Ok(()));
    assert_eq!(Catalog::parse(&catalog.to_json()).map(|read| read.images.len()), Ok(101));
}

#[test]
fn a_holder_is_dropped_only_when_it_lacks_the_image_or_is_replaced() {
    for (ready, having, lacking, holders, is_short) in [
        ("abc", "abc", "", "ab", false),
        ("abc", "ac", "", "ab", false),
        ("abc", "a", "bc", "a", true),
        ("ac", "a", "c", "ab", true),
        ("ac", "ac", "", "ac", false),
        ("c", "", "c", "ab", true),
        ("c", "c", "", "ac", true),
    ] {
        let has_it = |node: &str| (having.contains(node) || lacking.contains(node)).then(|| having.contains(node));
        let plan = placement::plan(&image("", "", "ab"), &nodes(ready), has_it);
        assert_eq!(plan, Plan { holders: nodes(holders), is_short }, "{ready} {having} {lacking}");
    }
}

#[test]
fn a_new_image_goes_where_its_layers_are() {
    let catalog = Catalog { images: vec![image("", "a", "ce"), image("", "b", "ez")] };
    assert_eq!(placement::candidates(&catalog, &Scope::cluster(), &nodes("abcdef"))[..2], nodes("ec"));
}

#[test]
fn names_are_completed_and_validated() {
    assert_eq!(pushed_name("web").as_deref(), Ok("docker.io/library/web:latest"));
    assert_eq!(pushed_name("host:5000/a/b:V1").as_deref(), Ok("host:5000/a/b:V1"));
    for name in ["", "Web", "web:", "a b", "a//b", "../a", "web@sha256:00", &"a".repeat(300)] {
        assert!(pushed_name(name).is_err(), "{name}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_whole_name_stays_as_it_is(text in "[ab1A./:@_é-]{0,9}") {
        if let Ok(name) = pushed_name(&text) {
            prop_assert_eq!(pushed_name(&name), Ok(name));
        }
    }

    #[test]
    fn routes_are_read_as_they_are_written(path in "/images/v1/(missing|write|read|pushed|pulled)(/[a1.]{0,2})?(/sha256:a{63}[a./]?)?(/[0-9]{1,21}){0,2}") {
        if let Some(route) = Route::parse(&path) {
            prop_assert!(!route.path().contains('.'));
            prop_assert_eq!(Route::parse(&route.path()), Some(route));
        }
    }

    #[test]
    fn a_walk_finds_all_layers_within_the_limit(sizes in prop::collection::vec(prop_oneof![9 => 0..1u64 << 34, 1 => any::<u64>()], 0..9), cut in 0..2000usize) {
        let layers = Vec::from_iter(sizes.iter().map(|size| Blob { digest: Digest::of(&size.to_le_bytes()), size: *size }));
        let whole = json!({"config": Blob::of(b""), "layers": layers}).to_string();
        let manifest = &whole.as_bytes()[..cut.min(whole.len())];
        let index = json!({"manifests": [Blob::of(manifest), Blob::of(manifest)]}).to_string();
        let mut walk = Walk::new(&Blob::of(index.as_bytes())).unwrap();
        prop_assert!(walk.read(manifest).is_err() && walk.read(index.as_bytes()).is_ok());
        let bytes = sizes.iter().fold(walk.bytes(), |sum, size| sum.saturating_add(*size));
        let is_valid = bytes <= MAX_IMAGE_BYTES && cut >= whole.len();
        prop_assert_eq!(walk.read(manifest).is_ok(), is_valid);
        prop_assert!(!is_valid || (walk.wanted().is_none() && walk.bytes() == bytes));
    }
}
