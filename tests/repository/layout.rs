//! Which crate may depend on which, and which folders hold the code.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use serde_json::Value;

use crate::{top, tracked_files};

const COMPONENTS: [&str; 9] = [
    "raftstore",
    "apiserver",
    "controllers",
    "scheduler",
    "nodeagent",
    "nodeproxy",
    "gateway",
    "cni-bridge",
    "keelson",
];
const CODE_FOLDERS: [&str; 9] = [
    "apiserver",
    "cni-bridge",
    "controllers",
    "deploy",
    "nodeagent",
    "proto",
    "raftstore",
    "scheduler",
    "tests",
];

fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version=1", "--no-deps", "--offline"])
        .current_dir(top())
        .output()
        .expect("cargo runs");
    serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON")
}

/// Our packages with the paths of their manifests.
fn manifests() -> BTreeMap<String, String> {
    let metadata = metadata();
    let packages = metadata["packages"].as_array().expect("there are packages");
    let text = |value: &Value| {
        value
            .as_str()
            .expect("a package has a name and a manifest")
            .to_owned()
    };
    packages
        .iter()
        .map(|package| (text(&package["name"]), text(&package["manifest_path"])))
        .collect()
}

/// Our packages, each with those of ours that it depends on (not for its tests, its build or
/// `cargo install`).
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = metadata();
    let packages = metadata["packages"].as_array().expect("there are packages");
    let name = |value: &Value| {
        value["name"]
            .as_str()
            .expect("a package has a name")
            .to_owned()
    };
    let ours: BTreeSet<String> = packages.iter().map(name).collect();
    let needs = |package: &Value| {
        let all = package["dependencies"]
            .as_array()
            .expect("a package has dependencies");
        all.iter()
            .filter(|dependency| dependency["kind"].is_null())
            .filter(|dependency| package["name"] != "keelson" || dependency["optional"] == false)
            .map(name)
            .filter(|name| ours.contains(name))
            .collect()
    };
    packages
        .iter()
        .map(|package| (name(package), needs(package)))
        .collect()
}

/// Returns each package's folder, relative to the top of the repository.
fn folders() -> BTreeMap<String, String> {
    let top = format!("{}/", top().display());
    let folder = |manifest: &str| {
        manifest
            .trim_start_matches(&top)
            .trim_end_matches("/Cargo.toml")
            .to_owned()
    };
    manifests()
        .into_iter()
        .map(|(package, manifest)| (package, folder(&manifest)))
        .collect()
}

#[test]
fn a_package_is_named_after_its_folder() {
    for (package, folder) in folders() {
        let expected = match folder.split('/').collect::<Vec<_>>()[..] {
            [name] | ["deploy", "patches", name] => name.to_owned(),
            [_, name] if COMPONENTS.contains(&name) => name.to_owned(),
            ["proto" | "deploy" | "tests", name] => format!("keelson-{name}"),
            [component, part] => format!("{component}-{part}"),
            _ => panic!("{folder} is hidden below another crate"),
        };
        assert_eq!(package, expected);
    }
}

#[test]
fn the_map_names_each_crate() {
    let map = std::fs::read_to_string(top().join("ARCHITECTURE.md")).expect("the map");
    for folder in folders()
        .values()
        .filter(|folder| !folder.starts_with("deploy/patches/"))
    {
        let (group, name) = folder.split_once('/').unwrap_or((folder, folder));
        let has_it = |row: &str| {
            row.starts_with(&format!("| `{group}`")) && row.contains(&format!("`{name}`"))
        };
        assert!(
            map.lines().any(has_it),
            "add {folder} to the table in ARCHITECTURE.md"
        );
    }
}

#[test]
fn a_crate_depends_only_on_its_own_component_and_on_proto() {
    let folders = folders();
    let group = |package: &String| folders[package].split('/').next().unwrap_or_default();
    for (package, needs) in dependencies()
        .iter()
        .filter(|(package, _)| group(package) != "tests")
    {
        for needed in needs {
            assert!(
                [group(package), "proto"].contains(&group(needed)),
                "{package} depends on {needed}"
            );
        }
    }
}

/// `kubectl-keelson` is built for macOS and Windows too, which the other crates do not serve.
#[test]
fn the_kubectl_plugin_depends_only_on_portable_crates() {
    let portable = [
        "cli",
        "commit",
        "formats",
        "objects",
        "pushed-images",
        "remote",
        "terminal",
        "tls",
        "volumes",
    ];
    let (portable, dependencies) = (
        portable.map(|name| format!("keelson-{name}")),
        dependencies(),
    );
    for package in &portable {
        for needed in &dependencies[package] {
            assert!(portable.contains(needed), "{package} depends on {needed}");
        }
    }
}

/// Whatever depends on the built-in kinds is compiled again after a change to one of them.
#[test]
fn only_the_api_server_itself_depends_on_its_kinds_and_listeners() {
    for (package, needs) in dependencies() {
        let needs_them = needs.contains("apiserver-kinds") || needs.contains("apiserver-listeners");
        assert_eq!(needs_them, package == "apiserver", "{package}");
    }
}

#[test]
fn the_code_is_in_nine_folders() {
    let files = tracked_files();
    let folders = files
        .iter()
        .filter_map(|file| Some(file.split_once('/')?.0));
    // Hidden folders configure tools.
    let code: BTreeSet<&str> = folders
        .filter(|folder| !folder.starts_with('.') && *folder != "docs")
        .collect();
    assert_eq!(code, BTreeSet::from(CODE_FOLDERS));
}

#[test]
fn every_dependency_is_declared_once_in_the_workspace() {
    for (package, manifest) in manifests() {
        let manifest = std::fs::read_to_string(&manifest).expect("a manifest");
        let section = |line: &str| line.starts_with('[');
        let mut within = false;
        for line in manifest.lines() {
            if section(line) {
                within = line.contains("dependencies");
            } else if within && !line.trim().is_empty() && !line.starts_with('#') {
                assert!(line.contains("workspace = true"), "{package}: {line}");
            }
        }
    }
}

/// h2 0.3 has the vulnerability RUSTSEC-2026-0258.
#[test]
fn nothing_depends_on_the_old_h2() {
    let lock = std::fs::read_to_string(top().join("Cargo.lock")).expect("the lock file");
    assert!(lock.contains("name = \"h2\"\n") && !lock.contains("name = \"h2\"\nversion = \"0.3."));
}

#[test]
fn a_library_without_unsafe_code_forbids_it() {
    let files = tracked_files();
    let read =
        |file: &String| std::fs::read_to_string(top().join(file)).expect("a source is UTF-8");
    let is_unsafe = |text: String| {
        ["unsafe {", "unsafe impl", "unsafe("]
            .iter()
            .any(|it| text.contains(it))
    };
    for library in files
        .iter()
        .filter(|file| file.ends_with("/src/lib.rs") && !read(file).contains("forbid(unsafe_code)"))
    {
        let is_source = |file: &&String| {
            file.starts_with(library.trim_end_matches("lib.rs")) && file.ends_with(".rs")
        };
        assert!(
            files.iter().filter(is_source).map(read).any(is_unsafe),
            "{library} lacks #![forbid(unsafe_code)]"
        );
    }
}

#[test]
fn a_component_with_a_profile_of_its_own_is_stripped() {
    let manifest =
        std::fs::read_to_string(top().join("Cargo.toml")).expect("the workspace has a manifest");
    let (_, profiles) = manifest
        .split_once("[profile.release]")
        .expect("it has that profile");
    let is_of_component = |line: &&str| {
        line.split(' ')
            .next()
            .is_some_and(|name| COMPONENTS.contains(&name))
    };
    let unstripped = profiles
        .lines()
        .filter(is_of_component)
        .filter(|line| !line.contains("strip = true"));
    assert_eq!(unstripped.collect::<Vec<_>>(), [""; 0]);
}

/// One that is missing would be optimized as a dependency is, in each build for the tests.
#[test]
fn each_crate_has_a_level_of_optimization_for_the_tests() {
    let manifest =
        std::fs::read_to_string(top().join("Cargo.toml")).expect("the workspace has a manifest");
    let (for_tests, _) = manifest
        .split_once("[profile.release]")
        .expect("it has that profile");
    for package in manifests().keys() {
        assert!(
            for_tests.contains(&format!("\n{package} = {{ opt-level")),
            "add {package} to [profile.dev.package]"
        );
    }
}
