//! The flags for authentication, and what they come to.

use std::path::{Path, PathBuf};
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use clap::ArgAction;

use super::basic::Passwords;
use super::oidc::{self, Algorithm, Anonymous, Oidc};
use super::webhook::TokenWebhook;

#[derive(Debug, Clone, clap::Args)]
#[group(id = "authentication")]
#[command(next_help_heading = "Authentication")]
pub struct Flags {
    /// Treat requests without credentials as the user system:anonymous [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    anonymous_auth: Option<bool>,

    /// AuthenticationConfiguration with JWT issuers and the paths for anonymous requests; reloaded
    /// when it changes
    #[arg(long, value_name = "FILE")]
    authentication_config: Option<PathBuf>,

    /// Kubeconfig of a webhook that reviews bearer tokens
    #[arg(long, value_name = "FILE")]
    authentication_token_webhook_config_file: Option<PathBuf>,

    /// How long the webhook's responses are cached
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = keelson_formats::durations::parse)]
    authentication_token_webhook_cache_ttl: Duration,

    /// Version of the TokenReview that the webhook is sent
    #[arg(long, value_name = "VERSION", default_value = "v1beta1", value_parser = ["v1", "v1beta1"])]
    authentication_token_webhook_version: String,

    /// Users for HTTP basic authentication: lines of password,user,uid,"group1,group2"; a password
    /// may be a bcrypt hash
    #[arg(long, value_name = "FILE")]
    basic_auth_file: Option<PathBuf>,

    /// Accept the tokens in Secrets of type bootstrap.kubernetes.io/token in kube-system, and sign
    /// cluster-info with them
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    enable_bootstrap_token_auth: Option<bool>,

    /// URL of the OpenID Connect issuer; it must begin with https://
    #[arg(
        long,
        value_name = "URL",
        requires = "oidc_client_id",
        conflicts_with = "authentication_config"
    )]
    oidc_issuer_url: Option<String>,

    /// Client ID that ID tokens must be issued for
    #[arg(long, value_name = "ID", requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,

    /// CA of the issuer's certificate [default: the host's CAs]
    #[arg(long, value_name = "FILE", requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,

    /// Claim that holds the user name [default: sub]
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url")]
    oidc_username_claim: Option<String>,

    /// Prefix of user names, or - for none [default: none for the claim email, else the issuer's
    /// URL and #]
    #[arg(long, value_name = "PREFIX", requires = "oidc_issuer_url")]
    oidc_username_prefix: Option<String>,

    /// Claim that holds the user's groups, as a string or a list of strings
    #[arg(long, value_name = "CLAIM", requires = "oidc_issuer_url")]
    oidc_groups_claim: Option<String>,

    /// Prefix of group names
    #[arg(long, value_name = "PREFIX", requires = "oidc_issuer_url")]
    oidc_groups_prefix: Option<String>,

    /// Signing algorithms that are accepted, comma separated [default: RS256]
    #[arg(
        long,
        value_name = "ALGORITHM",
        value_delimiter = ',',
        requires = "oidc_issuer_url"
    )]
    oidc_signing_algs: Vec<Algorithm>,

    /// A claim that ID tokens must have, with its value; may be given several times
    #[arg(long, value_name = "CLAIM=VALUE", action = ArgAction::Append, requires = "oidc_issuer_url")]
    oidc_required_claim: Vec<String>,
}

/// The authenticators that the flags enable, with their files loaded. The default is the same as
/// giving no flags.
#[derive(Default)]
pub struct Config {
    pub(super) anonymous: AnonymousAccess,
    pub(super) passwords: Option<Passwords>,
    pub(super) has_bootstrap_tokens: bool,
    pub(super) oidc: Option<Oidc>,
    pub(super) webhook: Option<TokenWebhook>,
}

/// The paths at which requests without credentials are accepted as `system:anonymous`.
#[derive(Default)]
pub(super) enum AnonymousAccess {
    #[default]
    Everywhere,
    /// Only these exact paths are open. An empty list disables anonymous access.
    Only(Vec<String>),
}

impl AnonymousAccess {
    pub fn allows(&self, path: &str) -> bool {
        match self {
            AnonymousAccess::Everywhere => true,
            AnonymousAccess::Only(paths) => paths.iter().any(|allowed| allowed == path),
        }
    }
}

impl Flags {
    /// Reads every file that the flags name, so that a mistake ends the process before it serves.
    pub fn load(&self) -> Result<Config, Error> {
        let oidc = match (&self.authentication_config, &self.oidc_issuer_url) {
            (Some(path), _) => Some(Oidc::from_file(path)?),
            (None, Some(url)) => Some(self.single_issuer(url)?),
            (None, None) => None,
        };
        Ok(Config {
            anonymous: self.anonymous(oidc.as_ref().and_then(Oidc::anonymous))?,
            passwords: self
                .basic_auth_file
                .as_deref()
                .map(Passwords::read)
                .transpose()?,
            has_bootstrap_tokens: self.enable_bootstrap_token_auth == Some(true),
            oidc,
            webhook: self
                .authentication_token_webhook_config_file
                .as_deref()
                .map(|path| self.webhook(path))
                .transpose()?,
        })
    }

    /// Determines anonymous access from `--anonymous-auth` or from the configuration file. Fails if
    /// both set it.
    fn anonymous(&self, in_file: Option<&Anonymous>) -> Result<AnonymousAccess, Error> {
        match (self.anonymous_auth, in_file) {
            (Some(_), Some(_)) => Err(Error::in_flag(
                "--anonymous-auth",
                "the flag cannot be set when the anonymous field is configured in the authentication configuration file",
            )),
            (Some(false), None) => Ok(AnonymousAccess::Only(Vec::new())),
            (
                None,
                Some(Anonymous {
                    enabled,
                    conditions,
                }),
            ) if !enabled || !conditions.is_empty() => Ok(AnonymousAccess::Only(
                conditions
                    .iter()
                    .map(|condition| condition.path.clone())
                    .collect(),
            )),
            _ => Ok(AnonymousAccess::Everywhere),
        }
    }

    fn webhook(&self, path: &Path) -> Result<TokenWebhook, Error> {
        let (version, ttl) = (
            &self.authentication_token_webhook_version,
            self.authentication_token_webhook_cache_ttl,
        );
        Ok(TokenWebhook::new(
            ConfiguredWebhook::from_kubeconfig(path)?,
            version,
            ttl,
        ))
    }

    /// Builds the OIDC authenticator from the `--oidc-*` flags, which are a short form of one
    /// issuer in the configuration file.
    fn single_issuer(&self, url: &str) -> Result<Oidc, Error> {
        let mut jwt = oidc::JwtAuthenticator::default();
        jwt.issuer.url = url.to_owned();
        jwt.issuer.audiences.extend(self.oidc_client_id.clone());
        if let Some(path) = &self.oidc_ca_file {
            jwt.issuer.certificate_authority = config_file::read_text(path)?;
            if jwt.issuer.certificate_authority.is_empty() {
                return Err(Error::in_file(path, "the file is empty"));
            }
        }
        let (username, groups) = (
            &mut jwt.claim_mappings.username,
            &mut jwt.claim_mappings.groups,
        );
        username.claim = self
            .oidc_username_claim
            .clone()
            .unwrap_or_else(|| "sub".to_owned());
        username.prefix = Some(
            match self.oidc_username_prefix.as_deref().unwrap_or_default() {
                "" if username.claim != "email" => format!("{url}#"),
                "-" => String::new(),
                prefix => prefix.to_owned(),
            },
        );
        groups.claim = self.oidc_groups_claim.clone().unwrap_or_default();
        groups.prefix = Some(self.oidc_groups_prefix.clone().unwrap_or_default());
        for required in &self.oidc_required_claim {
            let malformed = || {
                Error::in_flag(
                    "--oidc-required-claim",
                    format!("expected CLAIM=VALUE, got {required:?}"),
                )
            };
            let (claim, value) = required.split_once('=').ok_or_else(malformed)?;
            let (claim, required_value) = (claim.trim().to_owned(), value.trim().to_owned());
            jwt.claim_validation_rules.push(oidc::ClaimRule {
                claim,
                required_value,
                ..oidc::ClaimRule::default()
            });
        }
        let given = self.oidc_signing_algs.clone();
        let algorithms = if given.is_empty() {
            vec![Algorithm::Rs256]
        } else {
            given
        };
        Oidc::from_flags(jwt, algorithms)
            .map_err(|problem| Error::in_flag("--oidc-* flags", problem))
    }
}
