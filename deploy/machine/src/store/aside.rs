//! A store of an earlier incarnation is kept, and is never started again.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use keelson_terminal::Result;

use crate::cluster::Layout;
use crate::files::{self, relocate};

const BEFORE: &str = "before-";

/// Returns the data directories that [`set_aside`] would move.
pub fn member_directories(layout: &Layout) -> Result<Vec<PathBuf>> {
    let (stores, mut found) = (layout.state().join("store"), Vec::new());
    for member in relocate::names(&stores)? {
        let (data, name) = (stores.join(&member), member.to_string_lossy());
        if !name.starts_with('.')
            && !name.starts_with(BEFORE)
            && data.is_dir()
            && !relocate::names(&data)?.is_empty()
        {
            found.push(data);
        }
    }
    Ok(found)
}

/// Moves the data of all members away, and returns where to if there was any. Hidden entries stay.
pub fn set_aside(layout: &Layout) -> Result<Option<PathBuf>> {
    let stores = layout.state().join("store");
    let name = format!("{BEFORE}{}", jiff::Timestamp::now().as_millisecond());
    let device = |path: PathBuf| path.metadata().map(|found| found.dev()).ok();
    // On its own disk, data is renamed rather than copied.
    let is_apart = stores.is_symlink() || device(stores.clone()) != device(layout.state());
    let aside = if is_apart {
        stores.join(name)
    } else {
        stores.with_extension(name)
    };
    let members = member_directories(layout)?;
    for data in &members {
        files::directory(&aside, 0o700)?;
        relocate::move_contents(data, &aside.join(data.file_name().unwrap_or_default()))?;
    }
    // With these records a member would wait for its data, or for its former peers.
    files::remove(&layout.member_records())?;
    Ok((!members.is_empty()).then_some(aside))
}
