//! The flags for authorization, under kube-apiserver's names, and the chain that they describe.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_validation::config_file::Error;
use keelson_formats::durations;

use super::Verdict;
use super::abac::Abac;
use super::configuration::{self, Mode, Source, Type};
use super::webhook::{self, MatchConditions, Version, Webhook};

#[derive(Debug, Clone, clap::Args)]
#[group(id = "authorization")]
#[command(next_help_heading = "Authorization")]
pub struct Flags {
    /// Authorizers in the order in which they are asked, comma separated. Node comes first if it is
    /// not listed
    #[arg(
        long,
        value_name = "MODES",
        value_delimiter = ',',
        default_value = "Node,RBAC"
    )]
    authorization_mode: Vec<Type>,

    /// AuthorizationConfiguration file, instead of --authorization-mode. Changes take effect
    /// without a restart
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "authorization_mode",
        "authorization_webhook_config_file",
        "authorization_webhook_version",
        "authorization_webhook_cache_authorized_ttl",
        "authorization_webhook_cache_unauthorized_ttl",
    ])]
    authorization_config: Option<PathBuf>,

    /// Policies for the ABAC mode, one JSON object on each line
    #[arg(long, value_name = "FILE")]
    authorization_policy_file: Option<PathBuf>,

    /// Kubeconfig file that describes the server of the Webhook mode
    #[arg(long, value_name = "FILE")]
    authorization_webhook_config_file: Option<PathBuf>,

    /// Version of the SubjectAccessReview that is sent to the webhook
    #[arg(long, value_name = "VERSION", default_value = "v1beta1")]
    authorization_webhook_version: Version,

    /// How long a response of the webhook that allows a request is cached
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = durations::parse)]
    authorization_webhook_cache_authorized_ttl: Duration,

    /// How long any other response of the webhook is cached
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::parse)]
    authorization_webhook_cache_unauthorized_ttl: Duration,
}

/// The chain of authorizers that the flags select. The default is Node and RBAC.
pub struct Config {
    pub(super) chain: Vec<Mode>,
    /// The file to follow for changes.
    pub(super) source: Option<Source>,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            chain: vec![Mode::Node, Mode::Rbac],
            source: None,
        }
    }
}

impl Flags {
    /// Reads every file that the flags name, so that a mistake ends the process before it serves.
    pub fn load(&self) -> Result<Config, Error> {
        let policies = self
            .authorization_policy_file
            .as_deref()
            .map(Abac::load)
            .transpose()?
            .map(Arc::new);
        if let Some(path) = &self.authorization_config {
            let (source, chain) = Source::load(path, policies)?;
            return Ok(Config {
                chain,
                source: Some(source),
            });
        }
        let invalid = |problem: String| Error::in_flag("--authorization-mode", problem);
        let webhooks = self.webhook()?.into_iter().collect::<Vec<_>>();
        match (
            self.authorization_mode
                .iter()
                .filter(|mode| **mode == Type::Webhook)
                .count(),
            webhooks.len(),
        ) {
            (0, 0) | (1, 1) => {}
            (0, _) => Err(invalid(
                "add Webhook, or leave out --authorization-webhook-config-file".to_owned(),
            ))?,
            (1, _) => Err(invalid(
                "Webhook needs --authorization-webhook-config-file".to_owned(),
            ))?,
            _ => Err(invalid(
                "Webhook is listed twice: use --authorization-config for several".to_owned(),
            ))?,
        }
        let chain = configuration::chain(&self.authorization_mode, webhooks, policies.as_ref())
            .map_err(invalid)?;
        Ok(Config {
            chain,
            source: None,
        })
    }

    /// Builds the webhook from the `--authorization-webhook-*` flags, or returns `None` if none is
    /// configured.
    fn webhook(&self) -> Result<Option<Webhook>, Error> {
        let Some(path) = &self.authorization_webhook_config_file else {
            return Ok(None);
        };
        let settings = webhook::Settings {
            name: "default".to_owned(),
            version: self.authorization_webhook_version,
            timeout: webhook::MAX_TIMEOUT,
            authorized_ttl: self.authorization_webhook_cache_authorized_ttl,
            unauthorized_ttl: self.authorization_webhook_cache_unauthorized_ttl,
            on_failure: Verdict::NoOpinion,
            conditions: MatchConditions::default(),
        };
        Ok(Some(Webhook::new(
            ConfiguredWebhook::from_kubeconfig(path)?,
            settings,
        )))
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn load(flags: &[&str]) -> Result<Config, String> {
        let command = Flags::augment_args(Command::new("apiserver").no_binary_name(true));
        let matches = command
            .try_get_matches_from(flags)
            .map_err(|error| error.to_string())?;
        Flags::from_arg_matches(&matches)
            .expect("flags")
            .load()
            .map_err(|error| error.to_string())
    }

    #[test]
    fn nodes_are_authorized_in_every_mode() {
        assert!(matches!(
            load(&[]).expect("valid").chain[..],
            [Mode::Node, Mode::Rbac]
        ));
        let chain = |modes: &str| load(&["--authorization-mode", modes]).expect("valid").chain;
        assert!(matches!(
            chain("AlwaysDeny")[..],
            [Mode::Node, Mode::AlwaysDeny]
        ));
        assert!(matches!(chain("RBAC,Node")[..], [Mode::Rbac, Mode::Node]));
    }

    #[test]
    fn flags_that_do_not_fit_together_are_errors() {
        let table: [(&[&str], &str); 6] = [
            (
                &["--authorization-mode=RBAC,rbac"],
                "possible values: Node, RBAC, ABAC, Webhook",
            ),
            (&["--authorization-mode=RBAC,RBAC"], "RBAC is listed twice"),
            (
                &["--authorization-mode=ABAC"],
                "ABAC needs --authorization-policy-file",
            ),
            (
                &["--authorization-mode=Webhook"],
                "Webhook needs --authorization-webhook-config-file",
            ),
            (
                &["--authorization-policy-file=/dev/null"],
                "add ABAC, or leave out --authorization-policy-file",
            ),
            (
                &["--authorization-mode=RBAC", "--authorization-config=a"],
                "cannot be used with",
            ),
        ];
        for (flags, expected) in table {
            let problem = load(flags).err().expect("an error");
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
