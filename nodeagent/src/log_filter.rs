//! `--log-level` may name a module as if the agent were one crate.

/// Adds to each directive about a module of `nodeagent` the same for the crates that may have that module.
pub fn with_crates(filter: &str) -> String {
    // Each crate, with the path that its root has below `nodeagent`.
    let roots = [
        ("nodeagent_host::", ""),
        ("nodeagent_images::", ""),
        ("nodeagent_resources::", ""),
        ("nodeagent_pods::", ""),
        ("nodeagent_pods", "pods"),
        ("nodeagent_runtime", "runtime"),
        ("nodeagent_containerd", "runtime"),
        ("nodeagent_images", "runtime"),
        ("nodeagent_images", "runtime::image"),
    ];
    let mut all = filter.to_owned();
    for directive in filter.split(',').filter_map(|directive| directive.trim().strip_prefix("nodeagent::")) {
        all.extend(roots.iter().filter_map(|(name, root)| Some(format!(",{name}{}", directive.strip_prefix(root)?))));
    }
    all
}

#[test]
fn a_module_is_found_in_its_crate() {
    assert_eq!(with_crates("info,nodeagent=debug"), "info,nodeagent=debug");
    for (given, meant) in [
        ("nodeagent::pods::actor=debug", "nodeagent_pods::actor=debug"),
        ("nodeagent::csi=debug", "nodeagent_resources::csi=debug"),
        ("nodeagent::runtime=debug", "nodeagent_images=debug"),
        ("nodeagent::runtime::image::pull=debug", "nodeagent_images::pull=debug"),
    ] {
        assert!(with_crates(given).split(',').any(|directive| directive == meant), "{given}");
    }
}
