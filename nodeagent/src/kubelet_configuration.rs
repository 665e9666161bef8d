//! `--config` with a KubeletConfiguration (kubelet.config.k8s.io/v1beta1): its fields become the
//! flags of the same meaning, unless the command line has them. The files of `--config-dir` are
//! laid over it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use keelson_kubelet_config::{Translation, translate};
use serde_json::Value;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the configuration file {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("the configuration file {path} is not YAML: {reason}")]
    Form { path: PathBuf, reason: String },
    #[error("the KubeletConfiguration {path} has {source}")]
    Duration {
        path: PathBuf,
        source: keelson_kubelet_config::InvalidDuration,
    },
}

/// The arguments with a KubeletConfiguration's fields instead of its `--config`; other arguments,
/// and configuration files of flag names, are left as they are. `warn` is told of each field that
/// changes nothing here: such a file was written for upstream's agent, and never stops this one.
pub fn expand(
    arguments: Vec<OsString>,
    mut warn: impl FnMut(String),
) -> Result<Vec<OsString>, Error> {
    let (mut document, mut rest, mut source) = (Value::Null, arguments, PathBuf::new());
    if let Some((path, others)) = take("--config", &rest) {
        let found = read(&path)?;
        if found["kind"] == "KubeletConfiguration" {
            (document, rest, source) = (found, others, path);
        }
    }
    if let Some((directory, _)) = take("--config-dir", &rest) {
        let entries = std::fs::read_dir(&directory).map_err(|source| Error::Read {
            path: directory.clone(),
            source,
        })?;
        let files: BTreeSet<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        for file in files
            .iter()
            .filter(|file| file.extension().is_some_and(|ending| ending == "conf"))
        {
            json_patch::merge(&mut document, &read(file)?);
        }
        source = directory;
    }
    let Translation { mut flags, unknown } =
        translate(&document).map_err(|error| Error::Duration {
            path: source.clone(),
            source: error,
        })?;
    for field in unknown {
        let path = source.display();
        warn(format!(
            "{path}: the field {field} has no effect on this agent"
        ));
    }
    // Lists would be joined otherwise.
    flags.retain(|flag| take(flag.split('=').next().unwrap_or_default(), &rest).is_none());
    let mut rest = rest.into_iter();
    Ok(rest
        .next()
        .into_iter()
        .chain(flags.into_iter().map(OsString::from))
        .chain(rest)
        .collect())
}

fn read(path: &Path) -> Result<Value, Error> {
    let text = std::fs::read(path).map_err(|source| Error::Read {
        path: path.to_owned(),
        source,
    })?;
    let document: Value =
        keelson_formats::yaml::from_slice(&text, &Default::default()).map_err(|error| {
            Error::Form {
                path: path.to_owned(),
                reason: error.to_string(),
            }
        })?;
    // As a patch, an empty file would wipe out all before it.
    Ok(if document.is_null() {
        serde_json::json!({})
    } else {
        document
    })
}

/// The path that `flag` names, and the arguments without it.
fn take(flag: &str, arguments: &[OsString]) -> Option<(PathBuf, Vec<OsString>)> {
    let mut path = None;
    let mut rest = Vec::with_capacity(arguments.len());
    let mut all = arguments.iter();
    while let Some(argument) = all.next() {
        let text = argument.to_string_lossy();
        if text == flag {
            path = all.next().map(PathBuf::from);
        } else if let Some(value) = text
            .strip_prefix(flag)
            .and_then(|rest| rest.strip_prefix('='))
        {
            path = Some(PathBuf::from(value));
        } else {
            rest.push(argument.clone());
        }
    }
    Some((path?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(file: &str) -> Result<Vec<String>, String> {
        warned(file).map(|(arguments, _)| arguments)
    }

    fn warned(file: &str) -> Result<(Vec<String>, Vec<String>), String> {
        let mut warnings = Vec::new();
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("config.yaml");
        std::fs::write(&path, file).expect("written");
        let arguments = vec![
            "nodeagent".into(),
            format!("--config={}", path.display()).into(),
            "--port=1".into(),
        ];
        let expanded = expand(arguments, |warning| warnings.push(warning))
            .map_err(|error| error.to_string())?;
        let expanded = expanded
            .into_iter()
            .map(|argument| argument.to_string_lossy().into_owned())
            .collect();
        Ok((expanded, warnings))
    }

    #[test]
    fn fields_become_flags_unless_the_command_line_has_them() {
        let file = "kind: KubeletConfiguration\napiVersion: kubelet.config.k8s.io/v1beta1\nport: 10260\n\
            clusterDNS: [10.96.0.10]\nevictionHard: {memory.available: 50Mi}\nauthentication: {x509: {clientCAFile: /ca}}\n";
        let want = [
            "nodeagent",
            "--cluster-dns=10.96.0.10",
            "--eviction-hard=memory.available<50Mi",
            "--client-ca-file=/ca",
            "--port=1",
        ];
        assert_eq!(expanded(file), Ok(want.map(str::to_owned).to_vec()));
    }

    /// As `kubeadm init` writes it.
    #[test]
    fn what_kubeadm_writes_is_taken_without_a_word() {
        let file = "apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication:
  anonymous: {enabled: false}
  webhook: {cacheTTL: 0s, enabled: true}
  x509: {clientCAFile: /etc/kubernetes/pki/ca.crt}
authorization:
  mode: Webhook
  webhook: {cacheAuthorizedTTL: 0s, cacheUnauthorizedTTL: 0s}
cgroupDriver: systemd
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
containerRuntimeEndpoint: \"\"
cpuManagerReconcilePeriod: 0s
evictionPressureTransitionPeriod: 0s
fileCheckFrequency: 0s
healthzBindAddress: 127.0.0.1
healthzPort: 10248
httpCheckFrequency: 0s
imageMaximumGCAge: 0s
imageMinimumGCAge: 0s
logging:
  flushFrequency: 0
  options: {json: {infoBufferSize: \"0\"}}
  verbosity: 0
memorySwap: {}
nodeStatusReportFrequency: 0s
nodeStatusUpdateFrequency: 0s
rotateCertificates: true
runtimeRequestTimeout: 0s
shutdownGracePeriod: 0s
shutdownGracePeriodCriticalPods: 0s
staticPodPath: /etc/kubernetes/manifests
streamingConnectionIdleTimeout: 0s
syncFrequency: 0s
volumeStatsAggPeriod: 0s
";
        let (arguments, warnings) = warned(file).expect("taken");
        assert_eq!(warnings, Vec::<String>::new());
        assert_eq!(
            arguments,
            [
                "nodeagent",
                "--client-ca-file=/etc/kubernetes/pki/ca.crt",
                "--cluster-dns=10.96.0.10",
                "--cluster-domain=cluster.local",
                "--healthz-bind-address=127.0.0.1",
                "--healthz-port=10248",
                "--pod-manifest-path=/etc/kubernetes/manifests",
                "--port=1",
            ]
        );
    }

    #[test]
    fn a_directory_of_files_as_k3s_has_it_is_read_in_order() {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, text) in [
            ("10-own.conf", "maxPods: 7"),
            (
                "00-k3s-defaults.conf",
                "maxPods: 5\nclusterDNS: [10.43.0.10]\npodPidsLimit: -1",
            ),
            ("20-empty.conf", ""),
            ("30.conf.old", "maxPods: 9"),
        ] {
            std::fs::write(directory.path().join(name), text).expect("written");
        }
        let given = vec![
            "nodeagent".into(),
            "--cluster-dns=10.96.0.10".into(),
            "--config-dir".into(),
            directory.path().into(),
        ];
        let expanded = expand(given, |warning| panic!("{warning}")).expect("taken");
        assert_eq!(
            expanded[1..4],
            [
                "--max-pods=7",
                "--pod-max-pids=-1",
                "--cluster-dns=10.96.0.10"
            ]
        );
    }

    #[test]
    fn unknown_fields_are_named_and_other_files_are_left_alone() {
        let (arguments, warnings) =
            warned("kind: KubeletConfiguration\nnoSuch: 1\nmaxPods: 5\n").expect("taken");
        assert_eq!(arguments, ["nodeagent", "--max-pods=5", "--port=1"]);
        assert!(
            warnings.len() == 1 && warnings[0].contains("the field noSuch"),
            "{warnings:?}"
        );
        assert_eq!(
            expanded("port: 5\n").map(|arguments| arguments.len()),
            Ok(3)
        );
    }
}
