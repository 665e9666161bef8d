//! Reads the commands that a pod wants run before and after its volumes are copied. The annotations
//! are Velero's (`internal/hook/item_hook_handler.go`), under its domain or under ours.

use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use keelson_formats::durations;
use nodeagent_resources::spec;
use serde::{Deserialize, Serialize};

const PRE: [&str; 3] = [
    "pre.hook.backup.keelson.dev",
    "pre.hook.backup.velero.io",
    "hook.backup.velero.io",
];
const POST: [&str; 2] = ["post.hook.backup.keelson.dev", "post.hook.backup.velero.io"];
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);
pub const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hook {
    pub container: String,
    pub command: Vec<String>,
    pub timeout: Duration,
    pub may_fail: bool,
}

/// Returns the pre hook and the post hook.
pub fn of(pod: &Pod) -> Result<[Option<Hook>; 2], String> {
    let hooks = [first(pod, &PRE)?, first(pod, &POST)?];
    // Hooks that run fsfreeze, as in the example of Velero's manual, are ignored. A volume is a
    // directory, so they would freeze the node's disk, with the store on it.
    let freezes_disk = hooks
        .iter()
        .flatten()
        .flat_map(|hook| &hook.command)
        .any(|word| word.contains("fsfreeze"));
    Ok(if freezes_disk { [None, None] } else { hooks })
}

fn first(pod: &Pod, prefixes: &[&str]) -> Result<Option<Hook>, String> {
    prefixes
        .iter()
        .find_map(|prefix| read(pod, prefix).transpose())
        .transpose()
}

fn read(pod: &Pod, prefix: &str) -> Result<Option<Hook>, String> {
    let value = |key: &str| {
        spec::annotation(pod, &format!("{prefix}/{key}"))
            .map(str::trim)
            .filter(|it| !it.is_empty())
    };
    let invalid = |key: &str, expected: &str| {
        format!(
            "the annotation {prefix}/{key} of pod {} must be {expected}",
            spec::name(pod)
        )
    };
    let Some(command) = value("command") else {
        return Ok(None);
    };
    let words = if command.starts_with('[') {
        serde_json::from_str(command).ok()
    } else {
        Some(vec![command.to_owned()])
    };
    let container = match value("container") {
        Some(name) => spec::find_container(pod, name).map(|(container, _)| container),
        None => spec::app_containers(pod).first(),
    };
    let timeout = value("timeout")
        .map(durations::parse)
        .transpose()
        .map_err(|_| invalid("timeout", "a time such as 90s"))?;
    Ok(Some(Hook {
        container: container
            .ok_or_else(|| invalid("container", "the name of one of its containers"))?
            .name
            .clone(),
        command: words
            .filter(|words| !words.is_empty())
            .ok_or_else(|| invalid("command", "a JSON list of strings"))?,
        timeout: timeout
            .filter(|timeout| !timeout.is_zero())
            .unwrap_or(DEFAULT_TIMEOUT)
            .min(MAX_TIMEOUT),
        may_fail: value("on-error") == Some("Continue"),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn hooks(annotations: Value) -> Result<[Option<Hook>; 2], String> {
        let pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
        of(&serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn hooks_are_read_as_velero_reads_them() {
        let found = hooks(json!({
            "hook.backup.velero.io/command": "/bin/dump all",
            "post.hook.backup.velero.io/command": "overruled",
            "post.hook.backup.keelson.dev/command": "[\"rm\",\n \"dump\"]\n",
            "post.hook.backup.keelson.dev/container": "b",
            "post.hook.backup.keelson.dev/timeout": "9h",
            "post.hook.backup.keelson.dev/on-error": "Continue",
        }));
        let pre = Hook {
            container: "a".into(),
            command: vec!["/bin/dump all".into()],
            timeout: DEFAULT_TIMEOUT,
            may_fail: false,
        };
        let post = Hook {
            container: "b".into(),
            command: vec!["rm".into(), "dump".into()],
            timeout: MAX_TIMEOUT,
            may_fail: true,
        };
        assert_eq!(found, Ok([Some(pre), Some(post)]));
    }

    #[test]
    fn a_mistake_names_its_annotation() {
        for (key, value) in [
            ("command", "['a']"),
            ("command", "[]"),
            ("container", "c"),
            ("timeout", "5"),
        ] {
            let key = format!("pre.hook.backup.velero.io/{key}");
            let error = hooks(json!({"pre.hook.backup.velero.io/command": "true", &key: value}))
                .unwrap_err();
            assert!(error.contains(&key), "{error}");
        }
    }

    #[test]
    fn no_hook_freezes_the_disk_of_the_node() {
        let found = hooks(
            json!({"pre.hook.backup.velero.io/command": r#"["/sbin/fsfreeze", "--freeze", "/data"]"#}),
        );
        assert_eq!(found, Ok([None, None]));
    }
}
