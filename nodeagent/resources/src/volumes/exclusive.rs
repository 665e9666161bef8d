//! Gives a ReadWriteOncePod volume to one pod at a time. The scheduler does not see a pod that
//! names its node.
//!
//! The holder has an empty directory with the volume's name in its own, so that a restart of the
//! agent changes nothing.

use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_files::Volatile;

const HELD: &str = "exclusive-volumes";
/// These are upstream's words.
const IN_USE: &str =
    "volume uses the ReadWriteOncePod access mode and is already in use by another pod";

pub fn applies_to(volume: &PersistentVolume) -> bool {
    volume
        .spec
        .iter()
        .flat_map(|spec| spec.access_modes.iter().flatten())
        .any(|mode| mode == "ReadWriteOncePod")
}

/// Fails if another pod holds the volume. A pod that `has_it` already, from an earlier release,
/// keeps it. Blocks.
pub fn acquire(pod_directory: &Path, volume: &str, has_it: bool) -> io::Result<()> {
    static TURN: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let (_turn, marker) = (TURN.lock(), |pod: &Path| pod.join(HELD).join(volume));
    if !has_it {
        for other in std::fs::read_dir(pod_directory.parent().unwrap_or(pod_directory))? {
            let other = other?.path();
            if other != pod_directory && marker(&other).exists() {
                return Err(io::Error::other(IN_USE));
            }
        }
    }
    Volatile.create_directory(&marker(pod_directory), 0o700)
}

/// The pod must have no process left. Blocks.
pub fn release(pod_directory: &Path) -> io::Result<()> {
    Volatile.remove(&pod_directory.join(HELD))
}

#[test]
fn a_second_pod_gets_the_volume_when_the_first_has_released_it() -> io::Result<()> {
    let pods = tempfile::tempdir()?;
    let [first, second] = ["first", "second"].map(|uid| pods.path().join(uid));
    acquire(&first, "v", false)?;
    acquire(&first, "v", false)?;
    acquire(&second, "other", false)?;
    assert!(acquire(&second, "v", false).is_err_and(|error| error.to_string() == IN_USE));
    release(&first)?;
    acquire(&second, "v", false)
}
