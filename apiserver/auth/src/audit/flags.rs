//! The `--audit-*` flags, under kube-apiserver's names.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use apiserver_outbound::ConfiguredWebhook;
use apiserver_validation::config_file::Error;
use keelson_formats::durations;

use super::backends::{Backends, Mode};
use super::log::Log;
use super::losses::{Losses, Lost};
use super::policy::Policy;
use super::rotation::{Retention, RotatingFile};
use super::webhook::{Batching, Webhook};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Debug, Clone, clap::Args)]
#[group(id = "audit")]
#[command(next_help_heading = "Audit")]
pub struct Flags {
    /// Audit policy (audit.k8s.io/v1 Policy). Without one, the metadata of changes is recorded, but
    /// no reads and no heartbeats
    #[arg(long, value_name = "FILE")]
    audit_policy_file: Option<PathBuf>,

    /// File that audit events are written to; '-' is standard output, and an empty value turns the
    /// log off
    #[arg(long, value_name = "FILE")]
    audit_log_path: Option<String>,

    /// Size in megabytes at which the audit log is rotated; 0 means 100
    #[arg(long, value_name = "MEGABYTES", default_value_t = 20)]
    audit_log_maxsize: u32,

    /// Number of rotated audit logs that are kept; 0 keeps all
    #[arg(long, value_name = "COUNT", default_value_t = 4)]
    audit_log_maxbackup: usize,

    /// Days for which rotated audit logs are kept; 0 sets no limit
    #[arg(long, value_name = "DAYS", default_value_t = 30)]
    audit_log_maxage: u32,

    /// Format of the audit log
    #[arg(long, value_name = "FORMAT", default_value = "json", value_parser = ["json"])]
    audit_log_format: String,

    /// How events reach the audit log
    #[arg(long, value_name = "MODE", default_value = "batch")]
    audit_log_mode: Mode,

    /// Kubeconfig file that describes the audit webhook
    #[arg(long, value_name = "FILE")]
    audit_webhook_config_file: Option<PathBuf>,

    /// How events reach the audit webhook
    #[arg(long, value_name = "MODE", default_value = "batch")]
    audit_webhook_mode: Mode,

    /// Pause before a failed request to the audit webhook is tried again
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = durations::parse)]
    audit_webhook_initial_backoff: Duration,

    /// Number of events that may wait for the audit webhook; more are lost, and counted
    #[arg(long, value_name = "COUNT", default_value = "10000")]
    audit_webhook_batch_buffer_size: NonZeroUsize,

    /// Largest number of events in one request to the audit webhook
    #[arg(long, value_name = "COUNT", default_value = "400")]
    audit_webhook_batch_max_size: NonZeroUsize,

    /// Longest time that an event waits for its batch to fill
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = durations::parse)]
    audit_webhook_batch_max_wait: Duration,
}

impl Flags {
    /// None: no backend is named, so nothing is recorded.
    pub(super) fn open(&self) -> Result<Option<(Policy, Backends)>, Error> {
        let policy = self
            .audit_policy_file
            .as_deref()
            .map(Policy::read)
            .transpose()?;
        let lost = Lost::default();
        let webhook = self
            .audit_webhook_config_file
            .as_deref()
            .map(|path| self.webhook(path, &lost))
            .transpose()?;
        let log_path = self
            .audit_log_path
            .as_deref()
            .filter(|path| !path.is_empty());
        let log = log_path
            .map(|path| self.log(Path::new(path), &lost))
            .transpose()?;
        if log.is_none() && webhook.is_none() {
            if policy.is_some() {
                tracing::warn!(
                    "nothing is audited: set --audit-log-path or --audit-webhook-config-file"
                );
            }
            return Ok(None);
        }
        Ok(Some((
            policy.unwrap_or_else(Policy::built_in),
            Backends {
                log,
                webhook,
                lost,
                ..Backends::default()
            },
        )))
    }

    fn log(&self, path: &Path, lost: &Lost) -> Result<(Arc<Log>, Mode), Error> {
        let megabytes = if self.audit_log_maxsize == 0 {
            100
        } else {
            self.audit_log_maxsize
        };
        let retention = Retention {
            file_bytes: u64::from(megabytes) << 20,
            backups: Some(self.audit_log_maxbackup).filter(|count| *count > 0),
            age: Some(DAY * self.audit_log_maxage).filter(|age| !age.is_zero()),
        };
        let file = (path != Path::new("-"))
            .then(|| RotatingFile::open(path, retention))
            .transpose();
        let log = Log::new(
            file.map_err(|error| Error::in_file(path, error))?,
            Losses::new("log", lost),
        );
        if self.audit_log_mode == Mode::Batch {
            log.start_writer()
                .map_err(|error| Error::in_file(path, error))?;
        }
        Ok((log, self.audit_log_mode))
    }

    fn webhook(&self, path: &Path, lost: &Lost) -> Result<(Webhook, Mode), Error> {
        let client = ConfiguredWebhook::from_kubeconfig(path)?
            .with_first_pause(self.audit_webhook_initial_backoff);
        let is_batched = self.audit_webhook_mode == Mode::Batch;
        let batching = Batching {
            buffer_size: self.audit_webhook_batch_buffer_size.get(),
            max_size: self.audit_webhook_batch_max_size.get(),
            max_wait: if is_batched {
                self.audit_webhook_batch_max_wait
            } else {
                Duration::ZERO
            },
        };
        Ok((
            Webhook::new(client, batching, Losses::new("webhook", lost)),
            self.audit_webhook_mode,
        ))
    }
}
