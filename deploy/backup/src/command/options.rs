//! The flags of `keelson backup`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum, value_parser};
use jiff::SignedDuration;
use keelson_formats::durations;
use keelson_formats::quantity::Quantity;
use keelson_terminal::Result;

use crate::source::Access;
use crate::{passphrase, volumes};

const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(group(ArgGroup::new("settings").multiple(true).conflicts_with_all(["off", "now", "local", "newest"])))]
#[command(disable_help_subcommand = true)]
pub struct Options {
    #[command(subcommand)]
    pub(super) action: Option<Action>,

    /// A file or s3://BUCKET/KEY; with --every a directory or s3://BUCKET/PREFIX. Without it, the
    /// automatic backups are shown, or the flags change the schedule
    #[arg(value_name = "LOCATION")]
    pub(super) target: Option<String>,

    #[command(flatten)]
    pub(super) access: Access,

    /// Use no passphrase. Whoever reads the backup has the CA's key, every Secret and all data
    #[arg(long, group = "settings", conflicts_with = "passphrase_file")]
    pub(super) unencrypted: bool,

    /// Leave out the data of volumes and the pushed images
    #[arg(long, group = "settings", conflicts_with_all = ["volumes", "max_pause"])]
    pub(super) no_volumes: bool,

    /// Include them, which is the default: for a schedule that has left them out
    #[arg(long, group = "settings")]
    pub(super) volumes: bool,

    /// For how long a claim's pods may be paused, so that its copy is of one instant; with 0 they
    /// never are. 10s at first
    #[arg(long, value_name = "TIME", group = "settings", value_parser = durations::parse)]
    pub(super) max_pause: Option<Duration>,

    /// Take one now, and again after each such time, such as 6h. A change of the schedule keeps
    /// what it does not name
    #[arg(long, value_name = "TIME", group = "settings", value_parser = interval)]
    pub(super) every: Option<SignedDuration>,

    /// How many of the newest scheduled backups stay; 14 at first
    #[arg(long, value_name = "N", group = "settings", value_parser = value_parser!(u16).range(1..=900))]
    pub(super) keep: Option<u16>,

    /// Also keep the last scheduled backup of each of so many days; 7 at first
    #[arg(long, value_name = "N", group = "settings", value_parser = value_parser!(u16).range(..=900))]
    pub(super) keep_daily: Option<u16>,

    /// The same for weeks; 4 at first
    #[arg(long, value_name = "N", group = "settings", value_parser = value_parser!(u16).range(..=900))]
    pub(super) keep_weekly: Option<u16>,

    /// The same for months; 6 at first
    #[arg(long, value_name = "N", group = "settings", value_parser = value_parser!(u16).range(..=900))]
    pub(super) keep_monthly: Option<u16>,

    /// The schedule to change or turn off, if the cluster has several
    #[arg(long, value_name = "NAME", conflicts_with_all = ["now", "local", "newest"])]
    pub(super) schedule: Option<String>,

    /// Take no more scheduled backups; with a LOCATION, no more to that one
    #[arg(long)]
    pub(super) off: bool,

    /// Take the next scheduled backup now
    #[arg(long, conflicts_with_all = ["target", "off"])]
    pub(super) now: bool,

    /// Save what a store member has even if no quorum confirms it, as on the last server that is
    /// left
    #[arg(long, requires = "target", conflicts_with_all = ["every", "off"])]
    pub(super) allow_stale: bool,

    /// The backups that this server keeps for itself
    #[arg(long, value_enum, conflicts_with_all = ["target", "off", "now"])]
    pub(super) local: Option<Local>,

    /// With --local on: the least time between two of them; 1h at first
    #[arg(long, value_name = "TIME", requires = "local", value_parser = interval)]
    pub(super) local_every: Option<SignedDuration>,

    /// With --local on: the disk space for all of them; 1Gi at first
    #[arg(long, value_name = "QUANTITY", requires = "local", value_parser = size)]
    pub(super) local_size: Option<u64>,

    /// Show the newest local or scheduled backup that verifies, and the command that restores it.
    /// The cluster need not run
    #[arg(long, conflicts_with_all = ["target", "off", "now", "local"])]
    pub(super) newest: bool,

    /// The name of the schedule whose backup the supervisor finds due.
    #[arg(long, hide = true)]
    pub(super) due: Option<String>,

    /// The process ID of the supervisor, with which this one ends.
    #[arg(long, hide = true)]
    pub(super) supervisor: Option<i32>,
}

#[derive(Subcommand)]
pub enum Action {
    /// List the backups in a directory or a bucket. It needs no cluster
    List {
        /// A directory or s3://BUCKET/PREFIX [default: that of the schedule]
        location: Option<String>,
    },
    /// Open a backup and read all of it. It needs no cluster
    Verify {
        /// A file or s3://BUCKET/KEY [default: the newest scheduled backup]
        location: Option<String>,
        /// Also put the backup's files into this new directory, to copy single ones back
        #[arg(long, value_name = "DIR")]
        extract: Option<PathBuf>,
    },
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub enum Local {
    /// Keep them, as a new server does
    On,
    /// Take no more; those that exist stay
    Off,
    /// Take one now
    Now,
    /// What the supervisor asks for
    #[value(hide = true)]
    Due,
}

impl Options {
    /// Returns true if a flag is given that only a schedule has.
    pub(super) fn names_a_schedule(&self) -> bool {
        self.schedule.is_some()
            || self.every.is_some()
            || self
                .keep
                .or(self.keep_daily)
                .or(self.keep_weekly)
                .or(self.keep_monthly)
                .is_some()
    }

    /// Returns true if a flag is given that says how backups are taken.
    pub(super) fn names_a_setting(&self) -> bool {
        self.names_a_schedule()
            || self.unencrypted
            || self.no_volumes
            || self.volumes
            || self.max_pause.is_some()
    }

    /// Returns the settings for volumes, with those that are not named taken from `earlier`.
    pub(super) fn volume_settings(&self, earlier: Option<volumes::Settings>) -> volumes::Settings {
        volumes::Settings {
            max_pause: self
                .max_pause
                .or(earlier.map(|it| it.max_pause))
                .unwrap_or(DEFAULT_MAX_PAUSE),
        }
    }

    /// Returns the file with the passphrase for new backups, as the flag or the variable names it.
    pub(super) fn passphrase_file(&self) -> Option<PathBuf> {
        self.access
            .passphrase_file
            .clone()
            .or_else(passphrase::file_of_variable)
            .filter(|_| !self.unencrypted)
    }
}

fn interval(text: &str) -> Result<SignedDuration, String> {
    let time = text
        .parse()
        .ok()
        .filter(|time| *time >= SignedDuration::from_secs(1));
    time.ok_or_else(|| "write a time such as 30m or 24h".to_owned())
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = Quantity::from_value(&text.into())
        .ok()
        .and_then(|size| u64::try_from(size.value()).ok());
    bytes
        .filter(|bytes| *bytes >= 1 << 20)
        .ok_or_else(|| "write a size of at least 1Mi, such as 500Mi or 2Gi".to_owned())
}
