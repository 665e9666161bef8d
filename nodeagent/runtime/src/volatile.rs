//! Mounts writable layers without syncs.
//!
//! To unmount an overlay syncs the whole file system under it, with all that other programs have
//! written there. No container starts twice on one layer, so nobody reads a layer after a power
//! cut, and the option `volatile` loses nothing (Documentation/filesystems/overlayfs.rst).

use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nodeagent_host::machine::kernel;

/// The directory that the kernel creates for a volatile mount, and for which it rejects every later
/// mount of the layer. It is removed when this is dropped, which has to be after the mount.
#[must_use]
pub struct Marker(Option<PathBuf>);

/// Adds the option if the mount is a writable overlay.
pub fn skip_syncs(mounts: &mut [Mount]) -> Marker {
    let overlay = mounts
        .first_mut()
        .filter(|mount| mount.r#type == "overlay" && kernel::has_volatile_overlays());
    Marker(overlay.and_then(|overlay| {
        let work = overlay
            .options
            .iter()
            .find_map(|option| option.strip_prefix("workdir="))?;
        let marker = Path::new(work).join("work/incompat");
        overlay.options.push("volatile".to_owned());
        Some(marker)
    }))
}

impl Drop for Marker {
    fn drop(&mut self) {
        if let Some(Err(error)) = self
            .0
            .as_deref()
            .map(|path| keelson_files::Volatile.remove(path))
        {
            tracing::warn!(%error, "cannot remove the marker of a volatile overlay");
        }
    }
}
