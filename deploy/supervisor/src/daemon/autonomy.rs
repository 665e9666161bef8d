//! Takes the Secrets off the disk of a node that is no longer autonomous.

use std::io::ErrorKind;

use keelson_cli::{Error, Result};
use keelson_files::Durable;

use crate::cluster::Layout;
use crate::files;

pub fn remove_offline_cache(layout: &Layout, node: &str) -> Result<()> {
    let cache = layout.offline_cache(node);
    // Processes may still write to it, and no later one must take a part of it for the whole.
    let trash = cache.with_extension("removed");
    files::remove(&trash)?;
    match Durable.rename(&cache, &trash) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::file("remove", &cache, error)),
        _ => files::remove(&trash),
    }
}
