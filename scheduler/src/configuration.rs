//! `--config` with a KubeSchedulerConfiguration (kubescheduler.config.k8s.io/v1): profiles and
//! extenders, and fields that mean the same as flags, which come before those of the command line,
//! so that the command line wins.

mod arguments;
mod plugins;

use std::ffi::OsString;
use std::path::PathBuf;

use keelson_formats::{json::Limits, yaml};
use serde::Deserialize;
use serde_json::Value;

use crate::extenders::Extender;
use crate::profile::{DEFAULT_NAME, Profile};
use plugins::switch;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read the configuration file {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("the configuration file {path} is invalid: {reason}")]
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

/// Takes a KubeSchedulerConfiguration out of the arguments, with flags in its place. Files of flag
/// names stay.
pub fn expand(arguments: Vec<OsString>) -> Result<(Vec<OsString>, Configuration), Error> {
    let Some((path, rest)) = take_config(&arguments) else {
        return Ok((arguments, Configuration::default()));
    };
    let text = std::fs::read(&path).map_err(|source| Error::Read {
        path: path.clone(),
        source,
    })?;
    let form = |reason: String| Error::Form {
        path: path.clone(),
        reason,
    };
    let document: Value =
        yaml::from_slice(&text, &Limits::default()).map_err(|error| form(error.to_string()))?;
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
    for (field, _) in document
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(field, _)| !READ.contains(&field.as_str()))
    {
        configuration
            .warnings
            .push(format!("the field {field} has no effect on this scheduler"));
    }
    let file = File::deserialize(document).map_err(|error| error.to_string())?;
    for profile in &file.profiles {
        let made = profile_of(
            profile,
            file.percentage_of_nodes_to_score,
            &mut configuration.warnings,
        )?;
        if configuration
            .profiles
            .iter()
            .any(|known| known.name == made.name)
        {
            return Err(format!("profiles: Duplicate value: {:?}", made.name));
        }
        configuration.profiles.push(made);
    }
    configuration.extenders = crate::extenders::checked(file.extenders)?;
    let ignored: Vec<String> = configuration
        .extenders
        .iter()
        .flat_map(Extender::ignored_resources)
        .collect();
    if configuration.profiles.is_empty() && !ignored.is_empty() {
        configuration.profiles.push(Profile::named(DEFAULT_NAME));
    }
    configuration
        .profiles
        .iter_mut()
        .for_each(|profile| profile.ignored.extend(ignored.iter().cloned()));

    let election = &file.leader_election;
    let mut flags = Vec::new();
    flags.extend(
        election
            .leader_elect
            .map(|elect| format!("--leader-elect={elect}")),
    );
    for (flag, value) in [
        ("kubeconfig", &file.client_connection.kubeconfig),
        ("leader-elect-lease-duration", &election.lease_duration),
        ("leader-elect-renew-deadline", &election.renew_deadline),
        ("leader-elect-retry-period", &election.retry_period),
        ("leader-elect-resource-name", &election.resource_name),
        (
            "leader-elect-resource-namespace",
            &election.resource_namespace,
        ),
    ] {
        if !value.is_empty() && value != "0s" {
            flags.push(format!("--{flag}={value}"));
        }
    }
    Ok((flags, configuration))
}

fn profile_of(
    file: &ProfileFile,
    enough: Option<u8>,
    warnings: &mut Vec<String>,
) -> Result<Profile, String> {
    let name = if file.scheduler_name.is_empty() {
        DEFAULT_NAME
    } else {
        &file.scheduler_name
    };
    let mut profile = Profile::named(name);
    profile.enough = file
        .percentage_of_nodes_to_score
        .or(enough)
        .unwrap_or(0)
        .min(100);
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
        for (field, value) in args.as_object().into_iter().flatten() {
            let is_heeded = arguments::heed(&mut profile, name, field, value);
            if !is_heeded
                .map_err(|error| format!("profile {}: {field} of {name}: {error}", profile.name))?
            {
                warnings.push(format!(
                    "profile {}: {field} of {name} has no effect, or not in full",
                    profile.name
                ));
            }
        }
    }
    Ok(profile)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{ClusterState, PodInfo};
    use crate::decide::decide;
    use crate::filters::Plugin;
    use crate::profile::Packing;
    use crate::testing::{node, place, pod};
    use serde_json::json;

    fn parsed(text: &str) -> Result<(Vec<String>, Configuration), String> {
        read(&yaml::from_slice(text.as_bytes(), &Limits::default()).expect("YAML"))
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
        assert_eq!(
            configuration.warnings,
            ["the field parallelism has no effect on this scheduler"]
        );
        let [packed, careless] = configuration.profiles.as_slice() else {
            panic!("two profiles")
        };
        assert_eq!(
            (&*packed.name, &packed.packing, packed.enough),
            (DEFAULT_NAME, &Packing::MostAllocated, 30)
        );
        assert_eq!(
            (
                packed.weights.resources,
                packed.weights.taints,
                packed.without.len()
            ),
            (5, 0, 0)
        );
        assert_eq!(
            (&*careless.name, careless.preempts, careless.enough),
            ("careless", false, 5)
        );
        assert!(!careless.uses(Plugin::TaintToleration) && careless.uses(Plugin::NodeAffinity));
    }

    #[test]
    fn the_arguments_of_plugins_choose_the_node() {
        let asking = |name: &str, requests: Value| {
            pod(
                name,
                json!({"containers": [{"resources": {"requests": requests}}]}),
            )
        };
        let mut cluster = ClusterState::default();
        for (name, cpu, gpus) in [("busy", "3", "0"), ("half", "2", "1"), ("idle", "0", "0")] {
            let mut node = node(name, "4", json!({}), json!({})).as_ref().clone();
            let offered = node
                .status
                .get_or_insert_default()
                .allocatable
                .get_or_insert_default();
            offered.insert(
                "a.com/gpu".to_owned(),
                serde_json::from_value(json!("2")).expect("an amount"),
            );
            cluster.set_node(node.into());
            place(
                &mut cluster,
                &asking(name, json!({"cpu": cpu, "a.com/gpu": gpus})),
                name,
            );
        }
        let term = "{matchFields: [{key: metadata.name, operator: In, values: [busy]}]}";
        let added = |affinity: String| {
            format!("name: NodeAffinity, args: {{addedAffinity: {{{affinity}}}}}")
        };
        let fit = |arguments: &str| format!("name: NodeResourcesFit, args: {{{arguments}}}");
        let peak = "[{utilization: 0, score: 0}, {utilization: 50, score: 10}, {utilization: 100, score: 0}]";
        let shaped = format!(
            "type: RequestedToCapacityRatio, resources: [{{name: cpu}}], requestedToCapacityRatio: {{shape: {peak}}}"
        );
        let required = added(format!(
            "requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{term}]}}"
        ));
        let preferred = format!(
            "preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 1, preference: {term}}}]"
        );
        let nowhere = "0/3 nodes are available: 1 Insufficient a.com/gpu, 2 node(s) didn't match scheduler-enforced node affinity.";
        for (plugin, gpus, outcome) in [
            (fit("scoringStrategy: {type: MostAllocated}"), "1", "busy"),
            (
                fit(
                    "scoringStrategy: {type: MostAllocated, resources: [{name: cpu}, {name: a.com/gpu, weight: 5}]}",
                ),
                "1",
                "half",
            ),
            (fit(&format!("scoringStrategy: {{{shaped}}}")), "0", "half"),
            (fit("ignoredResources: [a.com/gpu]"), "9", "idle"),
            (fit("ignoredResourceGroups: [a.com]"), "9", "idle"),
            (added(preferred), "0", "busy"),
            (required, "9", nowhere),
        ] {
            let even = "plugins: {score: {disabled: [{name: NodeResourcesBalancedAllocation}]}}";
            let (_, mut made) = parsed(&format!(
                "profiles: [{{{even}, pluginConfig: [{{{plugin}}}]}}]"
            ))
            .expect(&plugin);
            assert!(made.warnings.is_empty(), "{:?}", made.warnings);
            let pod = PodInfo::new(
                asking("p", json!({"cpu": "100m", "a.com/gpu": gpus}))
                    .pod
                    .clone(),
            );
            let decided = decide(
                &cluster,
                &pod.under(&made.profiles.remove(0).into()),
                0,
                |_| 0,
            );
            assert_eq!(
                decided.unwrap_or_else(|unfit| unfit.message()),
                outcome,
                "{plugin}"
            );
        }
    }

    #[test]
    fn arguments_without_effect_are_named() {
        let (_, made) = parsed(
            "profiles:
- pluginConfig:
  - {name: InterPodAffinity, args: {kind: InterPodAffinityArgs, hardPodAffinityWeight: 5}}
  - name: PodTopologySpread
    args: {defaultingType: List, defaultConstraints: [{maxSkew: 1, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway}]}",
        )
        .expect("a configuration");
        assert_eq!(
            made.profiles[0].default_spread,
            Some(vec![("rack".to_owned(), 1)])
        );
        assert!(
            matches!(&made.warnings[..], [one] if one.contains("hardPodAffinityWeight")),
            "{:?}",
            made.warnings
        );
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        for (text, reason) in [
            (
                "profiles: [{schedulerName: a}, {schedulerName: a}]",
                "Duplicate",
            ),
            (
                "profiles: [{plugins: {filter: {enabled: [{name: Mine}]}}}]",
                "\"Mine\" does not exist",
            ),
            (
                "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {scoringStrategy: {type: Any}}}]}]",
                "unknown scoring strategy",
            ),
            ("profiles: 5", "invalid type"),
            (
                "extenders: [{prioritizeVerb: p}]",
                "must have a positive weight",
            ),
            (
                "extenders: [{bindVerb: b}, {bindVerb: b}]",
                "only one extender can implement bind",
            ),
        ] {
            let error = parsed(text).expect_err(text);
            assert!(error.contains(reason), "{error}");
        }
    }
}
