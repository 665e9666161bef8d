//! `--config` with a KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1): profiles and extenders, and fields that mean
//! the same as flags, which come before those of the command line, so that the command line wins.

mod plugins;

use std::ffi::OsString;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::Value;

use crate::extenders::Extender;
use crate::profile::{DEFAULT_NAME, Packing, Profile};
use plugins::switch;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the configuration file {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("the configuration file {path} is not what it should be: {reason}")]
    Form { path: PathBuf, reason: String },
}

/// What the file says that no flag can.
#[derive(Clone, Debug, Default)]
pub struct Configuration {
    /// Empty: one, of the usual rules.
    pub profiles: Vec<Profile>,
    pub extenders: Vec<Extender>,
    /// Fields that change nothing here.
    pub warnings: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct File {
    leader_election: LeaderElection,
    client_connection: ClientConnection,
    percentage_of_nodes_to_score: Option<u8>,
    profiles: Vec<ProfileFile>,
    extenders: Vec<Extender>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LeaderElection {
    leader_elect: Option<bool>,
    lease_duration: String,
    renew_deadline: String,
    retry_period: String,
    resource_name: String,
    resource_namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ClientConnection {
    kubeconfig: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ProfileFile {
    scheduler_name: String,
    percentage_of_nodes_to_score: Option<u8>,
    plugins: Option<std::collections::BTreeMap<String, PluginSet>>,
    plugin_config: Vec<PluginConfig>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PluginSet {
    enabled: Vec<Named>,
    disabled: Vec<Named>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named {
    name: String,
    weight: i64,
}

#[derive(Deserialize)]
struct PluginConfig {
    name: String,
    #[serde(default)]
    args: Value,
}

/// Takes a KubeSchedulerConfiguration out of the arguments, with flags in its place. Files of flag names stay.
pub fn expand(arguments: Vec<OsString>) -> Result<(Vec<OsString>, Configuration), Error> {
    let Some((path, rest)) = take_config(&arguments) else { return Ok((arguments, Configuration::default())) };
    let text = std::fs::read_to_string(&path).map_err(|source| Error::Read { path: path.clone(), source })?;
    let form = |reason: String| Error::Form { path: path.clone(), reason };
    let document: Value = serde_yaml_ng::from_str(&text).map_err(|error| form(error.to_string()))?;
    if document.get("kind").and_then(Value::as_str) != Some("KubeSchedulerConfiguration") {
        return Ok((arguments, Configuration::default()));
    }
    let (flags, configuration) = read(&document).map_err(form)?;
    let mut expanded: Vec<OsString> = rest.first().cloned().into_iter().collect();
    expanded.extend(flags.into_iter().map(OsString::from));
    expanded.extend(rest.into_iter().skip(1));
    Ok((expanded, configuration))
}

fn take_config(arguments: &[OsString]) -> Option<(PathBuf, Vec<OsString>)> {
    let mut path = None;
    let mut rest = Vec::with_capacity(arguments.len());
    let mut all = arguments.iter();
    while let Some(argument) = all.next() {
        let text = argument.to_string_lossy();
        if text == "--config" {
            path = all.next().map(PathBuf::from);
        } else if let Some(value) = text.strip_prefix("--config=") {
            path = Some(PathBuf::from(value));
        } else {
            rest.push(argument.clone());
        }
    }
    Some((path?, rest))
}

fn read(document: &Value) -> Result<(Vec<String>, Configuration), String> {
    const READ: [&str; 7] = [
        "apiVersion",
        "kind",
        "leaderElection",
        "clientConnection",
        "percentageOfNodesToScore",
        "profiles",
        "extenders",
    ];
    let mut configuration = Configuration::default();
    for (field, _) in document.as_object().into_iter().flatten().filter(|(field, _)| !READ.contains(&field.as_str())) {
        configuration.warnings.push(format!("the field {field} has no effect on this scheduler"));
    }
    let file = File::deserialize(document).map_err(|error| error.to_string())?;
    for profile in &file.profiles {
        let made = profile_of(profile, file.percentage_of_nodes_to_score, &mut configuration.warnings)?;
        if configuration.profiles.iter().any(|known| known.name == made.name) {
            return Err(format!("profiles: Duplicate value: {:?}", made.name));
        }
        configuration.profiles.push(made);
    }
    configuration.extenders = crate::extenders::checked(file.extenders)?;
    let ignored: Vec<String> = configuration.extenders.iter().flat_map(Extender::ignored_resources).collect();
    if configuration.profiles.is_empty() && !ignored.is_empty() {
        configuration.profiles.push(Profile::named(DEFAULT_NAME));
    }
    configuration.profiles.iter_mut().for_each(|profile| profile.ignored.extend(ignored.iter().cloned()));

    let election = &file.leader_election;
    let mut flags = Vec::new();
    flags.extend(election.leader_elect.map(|elect| format!("--leader-elect={elect}")));
    for (flag, value) in [
        ("kubeconfig", &file.client_connection.kubeconfig),
        ("leader-elect-lease-duration", &election.lease_duration),
        ("leader-elect-renew-deadline", &election.renew_deadline),
        ("leader-elect-retry-period", &election.retry_period),
        ("leader-elect-resource-name", &election.resource_name),
        ("leader-elect-resource-namespace", &election.resource_namespace),
    ] {
        if !value.is_empty() && value != "0s" {
            flags.push(format!("--{flag}={value}"));
        }
    }
    Ok((flags, configuration))
}

fn profile_of(file: &ProfileFile, enough: Option<u8>, warnings: &mut Vec<String>) -> Result<Profile, String> {
    let name = if file.scheduler_name.is_empty() { DEFAULT_NAME } else { &file.scheduler_name };
    let mut profile = Profile::named(name);
    profile.enough = file.percentage_of_nodes_to_score.or(enough).unwrap_or(0).min(100);
    // What is said of one point counts more than what is said of all.
    let mut points: Vec<(&String, &PluginSet)> = file.plugins.iter().flatten().collect();
    points.sort_by_key(|(point, _)| *point != "multiPoint");
    for (point, set) in points {
        for plugin in &set.disabled {
            switch(&mut profile, point, plugin, false)?;
        }
        for plugin in &set.enabled {
            switch(&mut profile, point, plugin, true)?;
        }
    }
    for PluginConfig { name, args } in &file.plugin_config {
        let strategy = args.pointer("/scoringStrategy/type").and_then(Value::as_str);
        match (name.as_str(), strategy) {
            ("NodeResourcesFit", Some("MostAllocated")) => profile.packing = Packing::MostAllocated,
            ("NodeResourcesFit", None | Some("LeastAllocated")) => {}
            _ => warnings.push(format!("profile {}: the arguments of {name} have no effect", profile.name)),
        }
    }
    Ok(profile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::filters::Plugin;

    fn parsed(text: &str) -> Result<(Vec<String>, Configuration), String> {
        read(&serde_yaml_ng::from_str(text).expect("YAML"))
    }

    #[test]
    fn profiles_have_rules_of_their_own() {
        let (flags, configuration) = parsed(
            "kind: KubeSchedulerConfiguration
leaderElection: {leaderElect: false, leaseDuration: 20s, retryPeriod: 0s}
clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}
parallelism: 16
percentageOfNodesToScore: 30
profiles:
- plugins:
    score:
      disabled: [{name: '*'}]
      enabled: [{name: NodeResourcesFit, weight: 5}]
  pluginConfig:
  - name: NodeResourcesFit
    args: {scoringStrategy: {type: MostAllocated}}
- schedulerName: careless
  percentageOfNodesToScore: 5
  plugins:
    multiPoint: {disabled: [{name: TaintToleration}, {name: DefaultPreemption}]}
",
        )
        .expect("a configuration");
        assert_eq!(
            flags,
            [
                "--leader-elect=false",
                "--kubeconfig=/etc/kubernetes/scheduler.conf",
                "--leader-elect-lease-duration=20s"
            ]
        );
        assert_eq!(configuration.warnings, ["the field parallelism has no effect on this scheduler"]);
        let [packed, careless] = configuration.profiles.as_slice() else { panic!("two profiles") };
        assert_eq!((&*packed.name, packed.packing, packed.enough), (DEFAULT_NAME, Packing::MostAllocated, 30));
        assert_eq!((packed.weights.resources, packed.weights.taints, packed.without.len()), (5, 0, 0));
        assert_eq!((&*careless.name, careless.preempts, careless.enough), ("careless", false, 5));
        assert!(!careless.uses(Plugin::TaintToleration) && careless.uses(Plugin::NodeAffinity));
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        for (text, reason) in [
            ("profiles: [{schedulerName: a}, {schedulerName: a}]", "Duplicate"),
            ("profiles: [{plugins: {filter: {enabled: [{name: Mine}]}}}]", "\"Mine\" does not exist"),
            ("profiles: 5", "invalid type"),
            ("extenders: [{prioritizeVerb: p}]", "must have a positive weight"),
            ("extenders: [{bindVerb: b}, {bindVerb: b}]", "only one extender can implement bind"),
        ] {
            let error = parsed(text).expect_err(text);
            assert!(error.contains(reason), "{error}");
        }
    }
}
