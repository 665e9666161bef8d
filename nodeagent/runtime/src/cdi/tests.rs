use serde_json::json;

use super::*;

/// A CDI spec in the form that `nvidia-ctk cdi generate` writes.
const GPUS: &str = "---
cdiVersion: 0.5.0
kind: example.com/gpu
containerEdits:
  env: [VISIBLE=void]
  hooks:
  - {hookName: createContainer, path: /usr/bin/ctk, args: [ctk, chmod, --mode, 755]}
  mounts:
  - {hostPath: /var/lib/kubelet/plugins/lib, containerPath: /lib, options: [ro, bind]}
devices:
- name: 0
  containerEdits:
    additionalGids: [0, 44]
    deviceNodes:
    - {path: /dev/gpu0, hostPath: /dev/zero, permissions: rw}
- name: '1'
  containerEdits:
    env: [VISIBLE=1]
    hooks: null
    deviceNodes:
    - {path: /dev/gpu1, type: c, major: 195, minor: 1, fileMode: 8630}
";

/// Each file has the index of its directory, its name and its content.
fn injected(files: &[(usize, &str, &str)], names: &[&str]) -> Result<Value, String> {
    let directories = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    for (directory, name, content) in files {
        std::fs::write(directories[*directory].path().join(name), content).expect("written");
    }
    let mut spec: Spec = serde_json::from_value(json!({
        "ociVersion": "1.0.2",
        "process": {"cwd": "/", "env": ["VISIBLE=all", "A=b"], "user": {"uid": 7, "gid": 8}},
        "mounts": [{"destination": "/lib/inner"}],
        "linux": {"resources": {}},
    }))
    .expect("a spec");
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    inject(
        &mut spec,
        &names,
        &directories.each_ref().map(|one| one.path()),
        Path::new("/agent"),
    )?;
    Ok(json!(spec))
}

fn with_env(variable: &str) -> String {
    let devices = json!([{"name": "0", "containerEdits": {"env": [variable]}}]);
    json!({"cdiVersion": "0.3.0", "kind": "example.com/gpu", "devices": devices}).to_string()
}

#[test]
fn devices_bring_their_edits_and_once_those_of_their_file() {
    let names = [
        "example.com/gpu=0",
        "example.com/gpu=1",
        "example.com/gpu=0",
    ];
    let spec = injected(&[(0, "gpus.yaml", GPUS)], &names).expect("injected");
    assert_eq!(spec["process"]["env"], json!(["A=b", "VISIBLE=1"]));
    assert_eq!(spec["process"]["user"]["additionalGids"], json!([44]));
    let hook = json!({"path": "/usr/bin/ctk", "args": ["ctk", "chmod", "--mode", "755"]});
    assert_eq!(spec["hooks"]["createContainer"], json!([hook]));
    let mount = json!({"destination": "/lib", "type": "bind", "source": "/agent/plugins/lib", "options": ["ro", "bind"]});
    assert_eq!(
        spec["mounts"],
        json!([mount, {"destination": "/lib/inner"}])
    );
    let devices = json!([
        {"path": "/dev/gpu0", "type": "c", "major": 1, "minor": 5, "fileMode": 0o666, "uid": 7, "gid": 8},
        {"path": "/dev/gpu1", "type": "c", "major": 195, "minor": 1, "fileMode": 0o666, "uid": 7, "gid": 8},
    ]);
    assert_eq!(spec["linux"]["devices"], devices);
    let rules = json!([
        {"allow": true, "type": "c", "major": 1, "minor": 5, "access": "rw"},
        {"allow": true, "type": "c", "major": 195, "minor": 1, "access": "rwm"},
    ]);
    assert_eq!(spec["linux"]["resources"]["devices"], rules);
}

#[test]
fn the_later_directory_wins_and_a_tie_is_an_error() {
    let (name, newer) = (["example.com/gpu=0"], with_env("VISIBLE=newer"));
    let spec = injected(
        &[
            (0, "a.yaml", GPUS),
            (0, "b.yaml", GPUS),
            (1, "a.json", &newer),
        ],
        &name,
    )
    .expect("injected");
    assert_eq!(spec["process"]["env"], json!(["A=b", "VISIBLE=newer"]));
    let error =
        injected(&[(1, "a.yaml", GPUS), (1, "b.json", &newer)], &name).expect_err("a conflict");
    assert!(
        error.contains("conflicting device") && error.contains("b.json"),
        "{error}"
    );
}

#[test]
fn a_broken_file_is_named_and_harms_no_other_device() {
    let files = [
        (0, "broken.json", "{"),
        (0, "list.yaml", "[]"),
        (0, "gpus.yaml", GPUS),
    ];
    assert!(injected(&files, &["example.com/gpu=1"]).is_ok());
    let error = injected(&files, &["example.com/gpu=2", "gpu"]).expect_err("unknown");
    assert!(
        error.starts_with("unresolvable CDI devices example.com/gpu=2, gpu; cannot read "),
        "{error}"
    );
    assert!(
        error.contains("broken.json") && error.contains("list.yaml"),
        "{error}"
    );
}

#[test]
fn edits_that_cannot_be_made_are_errors() {
    for (content, expected) in [
        (with_env("=x"), "invalid environment variable"),
        (
            GPUS.replace("/dev/zero", "/dev/none-such"),
            "failed to stat CDI host device",
        ),
        (
            GPUS.replace("createContainer", "later"),
            "invalid hook name",
        ),
        (
            GPUS.replace("additionalGids", "netDevices"),
            "unknown field `netDevices`",
        ),
    ] {
        let error =
            injected(&[(0, "a.yaml", &content)], &["example.com/gpu=0"]).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn files_are_read_as_editors_save_them() {
    let expected = injected(&[(0, "a.yaml", GPUS)], &["example.com/gpu=1"]);
    for content in [
        GPUS.replace('\n', "\r\n"),
        format!("\u{feff}{GPUS}"),
        format!("# GPUs\n{}", GPUS.trim_end()),
    ] {
        assert_eq!(
            injected(&[(0, "a.yaml", &content)], &["example.com/gpu=1"]),
            expected
        );
    }
}

#[test]
fn hooks_on_the_node_find_their_files_in_the_agents_directory() {
    let hook = |name: &str, top: &str| {
        let args = [
            "hook".to_owned(),
            format!("{top}/a"),
            format!("--b={top}/b"),
            "/var/lib/kubelets".to_owned(),
        ];
        json!({"hookName": name, "path": format!("{top}/plugins/hook"), "args": args, "env": [format!("C={top}/c")]})
    };
    let hooks = ["createContainer", "startContainer"].map(|name| hook(name, "/var/lib/kubelet"));
    let devices = json!([{"name": "0", "containerEdits": {"hooks": hooks}}]);
    let file =
        json!({"cdiVersion": "0.5.0", "kind": "example.com/gpu", "devices": devices}).to_string();
    let spec = injected(&[(0, "gpus.json", &file)], &["example.com/gpu=0"]).expect("injected");
    for (name, top) in [
        ("createContainer", "/agent"),
        ("startContainer", "/var/lib/kubelet"),
    ] {
        for field in ["path", "args", "env"] {
            assert_eq!(spec["hooks"][name][0][field], hook(name, top)[field]);
        }
    }
}
