//! Runs rustdoc on our libraries, against what `deploy/test` has built. `cargo doc` would compile every dependency once more.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::top;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A crate that is also built for C lists that library first. A procedural macro has no rlib.
fn library_file(artifact: &Value) -> &str {
    let rlib = list(&artifact["filenames"]).iter().find(|file| text(file).ends_with(".rlib"));
    text(rlib.unwrap_or(&artifact["filenames"][0]))
}

fn json_of(command: &mut Command) -> Value {
    let output = command.current_dir(top()).output().expect("the toolchain runs");
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("it prints JSON")
}

/// Keeps rustdoc's output beside the compiled library, until cargo compiles that again.
fn kept_json_of(rustdoc: &mut Command, library: &Path) -> Value {
    let kept = library.with_extension("json");
    let modified = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
    let current = std::fs::read(&kept).ok().filter(|_| modified(&kept) > modified(library));
    current.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_else(|| {
        let json = json_of(rustdoc);
        std::fs::write(&kept, json.to_string()).expect("the build's directory is writable");
        json
    })
}

/// The JSON of each library, and the flag with which rustc finds it. `build` is `target/debug`.
pub fn of_workspace(build: &Path) -> (Vec<Value>, Vec<String>) {
    let messages = std::fs::read_to_string(build.join("artifacts.json")).expect("deploy/test has listed its build");
    let messages = Vec::from_iter(messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()));
    let is_library = |it: &&Value| {
        list(&it["target"]["kind"]).iter().any(|kind| ["lib", "proc-macro", "rlib"].contains(&text(kind)))
    };
    // The last counts. A crate is built again with its tests, and with fewer features for build scripts.
    let mut libraries = Vec::from_iter(messages.iter().filter(is_library));
    libraries.sort_by_key(|it| (it["profile"]["test"] == false, list(&it["features"]).len()));
    let libraries: HashMap<_, _> = libraries.into_iter().map(|it| (text(&it["package_id"]), it)).collect();

    let arguments = ["metadata", "--format-version=1", "--offline", "--filter-platform=host-tuple"];
    let metadata = json_of(Command::new(env!("CARGO")).args(arguments));
    let ours = list(&metadata["resolve"]["nodes"])
        .iter()
        .filter(|it| list(&metadata["workspace_members"]).contains(&it["id"]));
    let document = |package: &Value| {
        let library =
            libraries.get(text(&package["id"])).filter(|library| library["target"]["kind"][0] != "proc-macro")?;
        let mut rustdoc = Command::new(Path::new(env!("CARGO")).with_file_name("rustdoc"));
        rustdoc.args([
            "-Zunstable-options",
            "--output-format=json",
            "--out-dir=-",
            "--document-hidden-items",
            "--cap-lints=allow",
        ]);
        rustdoc.args([
            "--crate-name",
            text(&library["target"]["name"]),
            "--edition",
            text(&library["target"]["edition"]),
        ]);
        rustdoc.arg(text(&library["target"]["src_path"])).arg("-L").arg(build.join("deps"));
        rustdoc.args(list(&library["features"]).iter().map(|feature| format!("--cfg=feature={feature}")));
        for dependency in list(&package["deps"]) {
            let file = libraries.get(text(&dependency["pkg"])).map(|it| library_file(it));
            rustdoc.args(file.map(|file| format!("--extern={}={file}", text(&dependency["name"]))));
        }
        rustdoc.env("RUSTC_BOOTSTRAP", "1").env("CARGO_PKG_VERSION", env!("CARGO_PKG_VERSION"));
        rustdoc.env("CARGO_MANIFEST_DIR", Path::new(text(&library["manifest_path"])).parent()?);
        let script = messages.iter().find(|it| it["package_id"] == package["id"] && it["out_dir"].is_string());
        if let Some(script) = script {
            rustdoc.env("OUT_DIR", text(&script["out_dir"]));
            rustdoc.envs(list(&script["env"]).iter().map(|pair| (text(&pair[0]), text(&pair[1]))));
        }
        let flag = format!("--extern={}={}", text(&library["target"]["name"]), text(&library["filenames"][0]));
        let mut json = kept_json_of(&mut rustdoc, Path::new(library_file(library)));
        name_dependencies(&mut json, &messages);
        Some((json, flag))
    };
    ours.filter_map(document).collect()
}

/// Adds the field `dependency`, such as `tokio@1`, to each entry of `external_crates` that is neither ours nor Rust's own.
fn name_dependencies(json: &mut Value, artifacts: &[Value]) {
    let stem = |file: &Value| Path::new(text(file)).file_stem().map(ToOwned::to_owned);
    let foreign = artifacts.iter().filter(|artifact| !text(&artifact["package_id"]).starts_with("path+"));
    let packages: HashMap<_, _> = foreign
        .filter_map(|artifact| Some((stem(&artifact["filenames"][0])?, text(&artifact["package_id"]))))
        .collect();
    for external in json["external_crates"].as_object_mut().into_iter().flat_map(|crates| crates.values_mut()) {
        if let Some(package) = stem(&external["path"]).and_then(|stem| packages.get(&stem)) {
            let version = package.rsplit(['@', '#']).next().unwrap_or_default();
            external["dependency"] = format!("{}@{}", text(&external["name"]), compatible_part(version)).into();
        }
    }
}

/// Returns the part of a version that compatible updates keep. A pre-release promises nothing.
fn compatible_part(version: &str) -> String {
    let version = version.split('+').next().unwrap_or_default();
    if version.contains('-') {
        return version.to_owned();
    }
    let zeros = version.split('.').take_while(|number| *number == "0").count();
    Vec::from_iter(version.split('.').take(zeros + 1)).join(".")
}

#[test]
fn only_an_incompatible_update_changes_a_dependency() {
    let versions = ["1.54.1", "0.29.3+a-b", "0.0.7", "0.10.0-alpha.37"];
    assert_eq!(versions.map(compatible_part), ["1", "0.29", "0.0.7", "0.10.0-alpha.37"]);
}
