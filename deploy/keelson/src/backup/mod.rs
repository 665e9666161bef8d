//! `keelson backup` and `keelson restore`: all that makes a cluster the same cluster, in one file.

mod archive;
mod restore;
mod s3;
mod schedule;
mod shelf;

use std::path::PathBuf;

use clap::Args;
use jiff::SignedDuration;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::output::say;
use crate::{files, machine};
use schedule::Schedule;
use shelf::Shelf;

pub use archive::take;
pub use restore::{Options as RestoreOptions, refuse_half_restored, restore};
pub use schedule::keep;

#[derive(Args)]
pub struct Options {
    /// A file or s3://BUCKET/KEY; with --every a directory or s3://BUCKET/PREFIX. Without it, automatic backups are shown
    #[arg(value_name = "LOCATION")]
    target: Option<String>,

    #[command(flatten)]
    access: Access,

    /// Take one now, and again after each such time, such as 6h
    #[arg(long, value_name = "TIME", requires = "target", value_parser = interval)]
    every: Option<SignedDuration>,

    /// How many of this server's automatic backups stay
    #[arg(long, value_name = "N", requires = "every", default_value_t = 14, value_parser = clap::value_parser!(u16).range(1..=900))]
    keep: u16,

    /// Take no more automatic backups
    #[arg(long, conflicts_with = "target")]
    off: bool,

    /// Take the next automatic backup now
    #[arg(long, conflicts_with_all = ["target", "off"])]
    now: bool,
}

/// What it takes to get at a backup.
#[derive(Args)]
struct Access {
    /// The backup is encrypted with the first line of this file; /dev/stdin reads it from a pipe
    #[arg(long, value_name = "FILE", requires = "target")]
    passphrase_file: Option<PathBuf>,

    #[command(flatten)]
    s3: s3::Server,
}

impl Access {
    fn passphrase(&self) -> Result<Option<String>> {
        let Some(file) = &self.passphrase_file else { return Ok(None) };
        match files::text(file)?.lines().next() {
            Some(line) if !line.is_empty() => Ok(Some(line.to_owned())),
            _ => Err(Error::new(format!("{} has no passphrase in its first line", file.display()))),
        }
    }
}

fn interval(text: &str) -> std::result::Result<SignedDuration, String> {
    let time = text.parse().ok().filter(|time| *time >= SignedDuration::from_secs(1));
    time.ok_or_else(|| "write a time such as 30m or 24h".to_owned())
}

pub async fn backup(layout: &Layout, options: Options) -> Result<()> {
    machine::need_root()?;
    if !Cluster::demand(layout)?.is_server() {
        return Err(Error::new("this machine is a worker").hint("take backups on a server of the cluster"));
    }
    let passphrase = options.access.passphrase()?;
    match (&options.target, options.every) {
        (Some(target), None) => {
            let (shelf, name) = Shelf::of_file(target, &options.access.s3)?;
            if shelf.names(name).await?.iter().any(|taken| taken == name) {
                return Err(Error::new(format!("{target} exists already")).hint("name another file"));
            }
            shelf.put(name, &take(layout, passphrase.as_deref()).await?.file).await?;
            say!("Saved {target}. It holds the cluster's keys and Secrets. To use it: keelson restore {target}");
            return Ok(());
        }
        (Some(target), Some(every)) => {
            let shelf = Shelf::new(target, &options.access.s3)?;
            if matches!(&shelf, Shelf::S3(bucket) if bucket.has_temporary_keys()) {
                say!(
                    "Warning: backups fail when the session token expires. Use --s3-credentials-file, and renew it there."
                );
            }
            Schedule { shelf, every, keep: options.keep, passphrase }.begin(layout).await?;
        }
        (None, _) if options.off => files::remove(&layout.backup_schedule())?,
        (None, _) if options.now => return schedule::take_next(layout).await,
        (None, _) => {}
    }
    schedule::show(layout).await
}
