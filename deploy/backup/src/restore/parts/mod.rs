//! Restores parts of a backup while the cluster runs: the volumes that it has lost, a namespace, a
//! claim, or files.
//!
//! A volume's directory appears only when it is whole, and no pod starts without it. Each step can
//! be repeated, so the same command finishes a restore that was interrupted.

mod checks;
mod claim;
mod extract;
mod images;
mod lost;
mod namespace;
mod options;
mod plan;
mod pushed;
mod reservation;
mod target;

use keelson_machine::cluster::Layout;
use keelson_terminal::{Error, Result};
pub use options::Options;
use target::Target;

use crate::objects::Objects;
use crate::schedule::Lock;
use crate::source::Source;
use crate::volumes::{Contents, Record};

/// `succeeds_server` says that this machine has taken the place of the backup's server, under
/// another name.
pub async fn restore(
    layout: &Layout,
    source: &Source,
    options: &Options,
    succeeds_server: bool,
) -> Result<()> {
    let opened = source.open(layout).await?;
    let (backup, contents) = (
        Layout::new(opened.path()),
        Contents::of_unpacked(&opened.path())?,
    );
    let objects = Objects::open(&source.shelf)?;
    let record = options
        .claim
        .as_ref()
        .map(|claim| find(&contents, claim))
        .transpose()?;
    if let Some((record, directory)) = record.zip(options.to.as_ref()) {
        return extract::extract(layout, &objects, record, directory, options).await;
    }
    let mut target = Target::connect(layout, &objects, &source.name, options).await?;
    // The schedule must not delete this backup meanwhile.
    let _alone = Lock::acquire(layout).await?;
    match (record, &options.namespace) {
        (Some(record), _) => claim::restore(&target, &backup, record).await,
        (_, Some(name)) => namespace::restore(&target, &backup, &contents, name).await,
        _ => {
            if succeeds_server {
                target.take_over_from(&backup)?;
            }
            lost::restore(&target, &contents).await
        }
    }
}

fn find<'a>(contents: &'a Contents, claim: &str) -> Result<&'a Record> {
    contents
        .records
        .iter()
        .find(|record| record.title() == claim)
        .ok_or_else(|| {
            Error::new(format!("the backup has no data of the claim {claim}"))
                .listing(contents.left_out.clone())
                .hint(
                    "`keelson backup verify` lists the claims that a backup has, as NAMESPACE/NAME",
                )
        })
}
