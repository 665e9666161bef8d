//! The list of modes, and the AuthorizationConfiguration file that can describe it (KEP-3221),
//! which is followed for changes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use arc_swap::ArcSwap;
use keelson_formats::durations;
use keelson_objects::names;
use serde::Deserialize;

use super::Verdict;
use super::abac::Abac;
use super::webhook::{self, MatchConditions, Version, Webhook};

/// The `apiVersion`s that the file may have.
const VERSIONS: [&str; 3] = [
    "apiserver.config.k8s.io/v1",
    "apiserver.config.k8s.io/v1beta1",
    "apiserver.config.k8s.io/v1alpha1",
];
/// How often the file is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The name of an authorization mode in the flag or the configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, clap::ValueEnum)]
#[value(rename_all = "verbatim")]
pub(super) enum Type {
    Node,
    #[serde(rename = "RBAC")]
    #[value(name = "RBAC")]
    Rbac,
    #[serde(rename = "ABAC")]
    #[value(name = "ABAC")]
    Abac,
    Webhook,
    AlwaysAllow,
    AlwaysDeny,
}

/// One authorizer of the chain, with its loaded configuration.
pub(super) enum Mode {
    Node,
    Rbac,
    Abac(Arc<Abac>),
    Webhook(Box<Webhook>),
    AlwaysAllow,
    AlwaysDeny,
}

/// Builds the chain of authorizers in the order of `types`. `webhooks` has one entry for each
/// `Type::Webhook`. Node is put first if it is not listed, because no other mode knows what agents
/// need.
pub(super) fn chain(
    types: &[Type],
    webhooks: Vec<Webhook>,
    policies: Option<&Arc<Abac>>,
) -> Result<Vec<Mode>, String> {
    if policies.is_some() && !types.contains(&Type::Abac) {
        return Err("add ABAC, or leave out --authorization-policy-file".to_owned());
    }
    let mut webhooks = webhooks.into_iter();
    let mut chain = if types.contains(&Type::Node) {
        Vec::new()
    } else {
        vec![Mode::Node]
    };
    for (index, listed) in types.iter().enumerate() {
        if *listed != Type::Webhook && types[..index].contains(listed) {
            let value = clap::ValueEnum::to_possible_value(listed).unwrap_or_default();
            return Err(format!("{} is listed twice", value.get_name()));
        }
        chain.push(match listed {
            Type::Node => Mode::Node,
            Type::Rbac => Mode::Rbac,
            Type::Abac => Mode::Abac(
                policies
                    .ok_or("ABAC needs --authorization-policy-file")?
                    .clone(),
            ),
            Type::Webhook => Mode::Webhook(Box::new(
                webhooks.next().ok_or("Webhook needs a configuration")?,
            )),
            Type::AlwaysAllow => Mode::AlwaysAllow,
            Type::AlwaysDeny => Mode::AlwaysDeny,
        });
    }
    Ok(chain)
}

/// The content of an AuthorizationConfiguration file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct File {
    api_version: String,
    kind: String,
    #[serde(default)]
    authorizers: Vec<Entry>,
}

/// One item of the file's `authorizers`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    r#type: Type,
    name: String,
    webhook: Option<WebhookEntry>,
}

/// A webhook's settings as they are written in the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WebhookEntry {
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: Version,
    match_condition_subject_access_review_version: Option<String>,
    failure_policy: FailurePolicy,
    connection_info: Connection,
    #[serde(default)]
    match_conditions: Vec<Condition>,
}

/// Whether a webhook's failure passes the request to the next authorizer, or denies it.
#[derive(Clone, Copy, Deserialize)]
enum FailurePolicy {
    NoOpinion,
    Deny,
}

/// A webhook's `connectionInfo`, which names its kubeconfig.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Connection {
    r#type: String,
    kube_config_file: Option<PathBuf>,
}

/// A CEL match condition, which must be true for the webhook to be called.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    expression: String,
}

impl WebhookEntry {
    /// Validates the settings, compiles the match conditions, and loads the kubeconfig.
    fn build(&self, name: &str) -> Result<Webhook, String> {
        let duration = |field: &str, text: &str| {
            durations::parse(text).map_err(|why| format!("{field}: {why}"))
        };
        let timeout = duration("timeout", &self.timeout)?;
        if timeout.is_zero() || timeout > webhook::MAX_TIMEOUT {
            return Err("timeout: must be > 0s and <= 30s".to_owned());
        }
        // As upstream, zero stands for the default.
        let time_to_live =
            |field: &str, text: Option<&str>, is_cached: Option<bool>, default_seconds: u64| {
                let given = text
                    .map(|text| duration(field, text))
                    .transpose()?
                    .filter(|given| !given.is_zero());
                let time = given.unwrap_or(Duration::from_secs(default_seconds));
                Ok::<_, String>(if is_cached == Some(false) {
                    Duration::ZERO
                } else {
                    time
                })
            };
        match self
            .match_condition_subject_access_review_version
            .as_deref()
        {
            Some("v1") => {}
            None if self.match_conditions.is_empty() => {}
            _ => return Err("matchConditionSubjectAccessReviewVersion: must be v1".to_owned()),
        }
        let expressions: Vec<&str> = self
            .match_conditions
            .iter()
            .map(|entry| entry.expression.as_str())
            .collect();
        let (authorized, unauthorized) = (
            self.authorized_ttl.as_deref(),
            self.unauthorized_ttl.as_deref(),
        );
        let settings = webhook::Settings {
            name: name.to_owned(),
            version: self.subject_access_review_version,
            timeout,
            authorized_ttl: time_to_live(
                "authorizedTTL",
                authorized,
                self.cache_authorized_requests,
                300,
            )?,
            unauthorized_ttl: time_to_live(
                "unauthorizedTTL",
                unauthorized,
                self.cache_unauthorized_requests,
                30,
            )?,
            on_failure: match self.failure_policy {
                FailurePolicy::NoOpinion => Verdict::NoOpinion,
                FailurePolicy::Deny => Verdict::Deny,
            },
            conditions: MatchConditions::compile(&expressions)?,
        };
        let kubeconfig = match (
            self.connection_info.r#type.as_str(),
            &self.connection_info.kube_config_file,
        ) {
            ("KubeConfigFile", Some(path)) if path.is_absolute() => path,
            ("KubeConfigFile", _) => {
                return Err("connectionInfo.kubeConfigFile: must be an absolute path".to_owned());
            }
            _ => return Err("connectionInfo.type: must be KubeConfigFile".to_owned()),
        };
        let server = ConfiguredWebhook::from_kubeconfig(kubeconfig);
        Ok(Webhook::new(
            server.map_err(|error| format!("connectionInfo.kubeConfigFile: {error}"))?,
            settings,
        ))
    }
}

/// Parses and validates the file. Returns the chain, and the sorted types other than Webhook, which
/// a reload must not change.
fn parse(text: &str, policies: Option<&Arc<Abac>>) -> Result<(Vec<Mode>, Vec<Type>), String> {
    let file: File = config_file::from_yaml(text)?;
    if file.kind != "AuthorizationConfiguration" || !VERSIONS.contains(&file.api_version.as_str()) {
        return Err(format!(
            "expected apiVersion {} and kind AuthorizationConfiguration",
            VERSIONS[0]
        ));
    }
    if file.authorizers.is_empty() {
        return Err("authorizers: at least one authorization mode must be defined".to_owned());
    }
    let mut webhooks = Vec::new();
    for (index, entry) in file.authorizers.iter().enumerate() {
        let at = |problem: String| format!("authorizers[{index}].{problem}");
        if let Some(why) = names::dns1123_subdomain(&entry.name).first() {
            return Err(at(format!("name: {why}")));
        }
        if file.authorizers[..index]
            .iter()
            .any(|earlier| earlier.name == entry.name)
        {
            return Err(at(format!("name: {:?} is used twice", entry.name)));
        }
        match (entry.r#type, &entry.webhook) {
            (Type::Webhook, Some(webhook)) => {
                webhooks.push(
                    webhook
                        .build(&entry.name)
                        .map_err(|problem| at(format!("webhook.{problem}")))?,
                );
            }
            (Type::Webhook, None) => {
                return Err(at("webhook: required when type=Webhook".to_owned()));
            }
            (_, Some(_)) => {
                return Err(at(
                    "webhook: may only be specified when type=Webhook".to_owned()
                ));
            }
            (_, None) => {}
        }
    }
    let mut types: Vec<Type> = file.authorizers.iter().map(|entry| entry.r#type).collect();
    let chain = chain(&types, webhooks, policies)?;
    types.retain(|listed| *listed != Type::Webhook);
    types.sort_unstable();
    Ok((chain, types))
}

/// The configuration file that is in effect, with what is needed to detect and check a change of
/// it.
#[derive(Clone)]
pub(super) struct Source {
    path: PathBuf,
    text: Arc<str>,
    policies: Option<Arc<Abac>>,
    /// As upstream, a reload changes only webhooks and the order, so a file that is half written
    /// cannot remove RBAC.
    fixed_types: Vec<Type>,
}

impl Source {
    pub fn load(path: &Path, policies: Option<Arc<Abac>>) -> Result<(Source, Vec<Mode>), Error> {
        let text = config_file::read_text(path)?;
        let (chain, fixed_types) =
            parse(&text, policies.as_ref()).map_err(|problem| Error::in_file(path, problem))?;
        Ok((
            Source {
                path: path.to_owned(),
                text: text.into(),
                policies,
                fixed_types,
            },
            chain,
        ))
    }

    /// Reads the file again and returns the new chain, or `None` if it is unchanged. Fails if it
    /// adds or removes a mode other than Webhook.
    fn reload(self) -> Result<Option<(Source, Vec<Mode>)>, Error> {
        if config_file::read_text(&self.path)? == *self.text {
            return Ok(None);
        }
        let (source, chain) = Source::load(&self.path, self.policies)?;
        if source.fixed_types != self.fixed_types {
            return Err(Error::in_file(
                &self.path,
                "only webhooks can be added or removed without a restart",
            ));
        }
        Ok(Some((source, chain)))
    }
}

/// Polls the file, and replaces the chain after each valid change. Returns once the chain is
/// dropped.
pub(super) async fn follow(source: &mut Source, chain: &Weak<ArcSwap<Vec<Mode>>>) {
    let mut reported = String::new();
    loop {
        keelson_process::next_poll(POLL_INTERVAL).await;
        let in_force = source.clone();
        let Ok(reloaded) = keelson_process::spawn_blocking(move || in_force.reload()).await else {
            continue;
        };
        let Some(chain) = chain.upgrade() else { return };
        let problem = reloaded
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        if !problem.is_empty() && problem != reported {
            tracing::error!(
                error = problem,
                "the previous authorization configuration stays in force"
            );
        }
        reported = problem;
        if let Ok(Some((newer, modes))) = reloaded {
            chain.store(Arc::new(modes));
            *source = newer;
            tracing::info!(file = %source.path.display(), "reloaded the authorization configuration");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str =
        "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\nauthorizers:\n";

    #[test]
    fn mistakes_are_named_with_their_field() {
        let webhook = "- {type: Webhook, name: a, webhook: {timeout: 3s, subjectAccessReviewVersion: v1, \
                       failurePolicy: Deny, matchConditionSubjectAccessReviewVersion: v1, \
                       matchConditions: [{expression: 'true'}], connectionInfo: {type: InClusterConfig}}}";
        let table = [
            (String::new(), "authorizers: at least one"),
            (
                "- {type: RBAC, name: a}\n- {type: Node, name: a}".to_owned(),
                "authorizers[1].name: \"a\" is used twice",
            ),
            (
                "- {type: Webhook, name: a}".to_owned(),
                "authorizers[0].webhook: required",
            ),
            (
                webhook.replace("3s", "31s"),
                "authorizers[0].webhook.timeout: must be",
            ),
            (
                webhook.replace("failurePolicy", "failurepolicy"),
                "unknown field `failurepolicy`",
            ),
            (
                webhook.replace("'true'", "request.user"),
                "authorizers[0].webhook.matchConditions[0].expression: must",
            ),
            (
                webhook.replace("'true'", "has(request.usr)"),
                "authorizers[0].webhook.matchConditions[0].expression: co",
            ),
            (
                webhook.to_owned(),
                "authorizers[0].webhook.connectionInfo.type: must be KubeConfigFile",
            ),
        ];
        for (entries, expected) in table {
            let problem = parse(&format!("{HEAD}{entries}"), None)
                .err()
                .expect("a mistake");
            assert!(problem.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn a_reload_changes_the_order_but_not_the_built_in_modes() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let write = |entries: &str| {
            std::fs::write(file.path(), format!("{HEAD}{entries}")).expect("written")
        };
        write("- {type: Node, name: a}\n- {type: RBAC, name: b}");
        let (source, _) = Source::load(file.path(), None).expect("valid");
        assert!(matches!(source.clone().reload(), Ok(None)));
        write("- {type: Node, name: a}");
        assert!(source.clone().reload().is_err());
        write("- {type: RBAC, name: b}\n- {type: Node, name: a}");
        let (_, chain) = source.reload().expect("valid").expect("changed");
        assert!(matches!(chain[..], [Mode::Rbac, Mode::Node]));
    }
}
