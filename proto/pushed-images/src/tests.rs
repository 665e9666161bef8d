use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::catalog::{Catalog, Content, Image};
use crate::documents::{Blob, MAX_IMAGE_BYTES, Walk};
use crate::names::{Digest, Scope, pushed_name, typed_name};
use crate::placement::{self, Plan};
use crate::protocol::Route;
use crate::sites::{Node, Ready, Site};

/// Each letter is a node.
fn nodes(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

/// Each word is a site, and the node `s` is a server.
fn ready_at(sites: &str) -> Ready {
    let at = |site: &str| {
        let zone = Site::Zone(site.to_owned());
        nodes(site).into_iter().map(move |name| Node {
            is_server: name == "s",
            name,
            site: zone.clone(),
        })
    };
    Ready(sites.split(' ').flat_map(at).collect())
}

fn image(namespace: &str, name: &str, holders: &str) -> Image {
    Image {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        content: Content {
            scope: Scope::cluster(),
            top: Blob::of(namespace.as_bytes()),
        },
        bytes: 1,
        pushed: String::new(),
        holders: nodes(holders),
    }
}

#[test]
fn a_namespace_gets_its_own_images_and_those_of_the_cluster() {
    let catalog = Catalog {
        images: vec![
            image("", "r:5/a:1", ""),
            image("shop", "r:5/a:1", ""),
            image("shop", "r:5/b:1", ""),
        ],
    };
    let by_digest = format!("r:5/a@{}", Digest::of(b"shop"));
    for (namespace, name, owner) in [
        ("shop", "r:5/a:1", Some("shop")),
        ("blog", "r:5/a:1", Some("")),
        ("blog", "r:5/b:1", None),
        ("shop", "r:5/a:2", None),
        ("shop", &by_digest, Some("shop")),
        ("blog", &by_digest, None),
    ] {
        assert_eq!(
            catalog
                .resolve(namespace, name)
                .map(|image| image.namespace.as_str()),
            owner,
            "{namespace} {name}"
        );
    }
}

#[test]
fn a_full_namespace_can_replace_its_images_and_stops_no_other() {
    let mut catalog = Catalog::default();
    let added = (0..200)
        .take_while(|tag| {
            catalog
                .insert(image("shop", &format!("r/a:{tag}"), ""))
                .is_ok()
        })
        .count();
    assert_eq!(added, 100);
    assert_eq!(
        catalog
            .insert(image("shop", "r/a:0", "a"))
            .and(catalog.insert(image("blog", "r/a:0", ""))),
        Ok(())
    );
    assert_eq!(
        Catalog::parse(&catalog.to_json()).map(|read| read.images.len()),
        Ok(101)
    );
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
        ("ab c", "ab", "c", "ab", true),
        ("ab c", "abc", "", "ac", false),
        ("a bc", "abc", "", "ab", false),
        ("ac d", "acd", "", "ad", false),
    ] {
        let has_it = |node: &str| {
            (having.contains(node) || lacking.contains(node)).then(|| having.contains(node))
        };
        let plan = placement::plan(&image("", "", "ab"), &ready_at(ready), has_it);
        assert_eq!(
            plan,
            Plan {
                holders: nodes(holders),
                is_short
            },
            "{ready} {having} {lacking}"
        );
    }
}

#[test]
fn a_new_image_goes_where_its_layers_are() {
    let catalog = Catalog {
        images: vec![image("", "a", "ce"), image("", "b", "ez")],
    };
    assert_eq!(
        placement::candidates(&catalog, &Scope::cluster(), &ready_at("abcdef"), &[])[..2],
        nodes("ec")
    );
}

#[test]
fn the_first_copy_is_beside_a_server_and_the_second_at_another_site() {
    let catalog = Catalog {
        images: vec![image("", "a", "ab"), image("", "b", "at")],
    };
    let candidates = |holders| {
        placement::candidates(
            &catalog,
            &Scope::cluster(),
            &ready_at("st ab"),
            &nodes(holders),
        )
    };
    assert_eq!(
        ["", "t", "a", "ab"].map(candidates),
        ["tsab", "abs", "tsb", "ts"].map(nodes)
    );
}

#[test]
fn a_blob_is_fetched_from_the_nearest_holder() {
    let (ready, mut holders) = (ready_at("ab st c"), nodes("zctba"));
    ready.sort_by_distance(&ready.0[0], &mut holders);
    assert_eq!(holders, nodes("abtcz"));
}

#[test]
fn a_node_behind_nat_is_at_another_site_unless_its_zone_says_where() {
    let site = |zone: Option<&str>, is_behind_nat| Node::new("a", |_| zone, is_behind_nat).site;
    assert_eq!(
        [site(None, true), site(None, false)],
        [Site::BehindNat, Site::Unnamed]
    );
    assert_eq!(site(Some("home"), true), site(Some("home"), false));
}

#[test]
fn the_short_name_is_found_in_what_podman_makes_of_it() {
    assert_eq!(
        typed_name("localhost/app:1").as_deref(),
        Some("docker.io/library/app:1")
    );
    assert_eq!(
        typed_name("localhost/me/app:1").as_deref(),
        Some("docker.io/me/app:1")
    );
    for name in [
        "app:1",
        "localhost:5000/app:1",
        "localhost/quay.io/app:1",
        "localhost/docker.io/library/app:1",
    ] {
        assert_eq!(typed_name(name), None, "{name}");
    }
}

#[test]
fn names_are_completed_and_validated() {
    assert_eq!(
        pushed_name("web").as_deref(),
        Ok("docker.io/library/web:latest")
    );
    assert_eq!(
        pushed_name("host:5000/a/b:V1").as_deref(),
        Ok("host:5000/a/b:V1")
    );
    for name in [
        "",
        "Web",
        "web:",
        "a b",
        "a//b",
        "../a",
        "web@sha256:00",
        &"a".repeat(300),
    ] {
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
