//! gVisor's `runsc` without its containerd shim, as Debian packages it.
//!
//! All containers of a pod share one gVisor kernel, which is one process of the node. runc's shim
//! expects a process for each container, which gets the streams at `create` and whose exit is the
//! container's; runsc takes the streams at `start`, and tells an exit only to `wait`. A script
//! between the two keeps such a process for each container.

use std::path::Path;

use oci_spec::runtime::{Capability, Spec};
use sha2::Digest;

use super::Error;

/// Writes the script for this `runsc`, and returns its path. Its name has its digest: running pods
/// keep theirs.
pub fn wrapper(binary: &str, flags: &[String], data_dir: &Path) -> Result<String, Error> {
    let words = [binary].into_iter().chain(flags.iter().map(String::as_str));
    let quoted: Vec<String> = words
        .map(|word| format!("'{}'", word.replace('\'', r"'\''")))
        .collect();
    let script = include_str!("gvisor.sh").replace("RUNSC", &quoted.join(" "));
    let digest = hex::encode(sha2::Sha256::digest(&script));
    let path = data_dir
        .join("bin")
        .join(format!("runsc-{}", &digest[..12]));
    // It is compared before each sandbox.
    keelson_files::Volatile
        .write(&path, script.as_bytes(), 0o755)
        .map_err(Error::io("writing", &path))?;
    Ok(path.display().to_string())
}

/// Debian's versions of runsc take every network namespace of a new kernel for the node's own, and
/// refuse it.
pub fn with_advice(error: Error) -> Error {
    match error {
        Error::Oci(said)
            if said.contains("cannot run with network enabled in root network namespace") =>
        {
            Error::Oci(format!(
                "{said} (if the pod has no hostNetwork, this runsc is too old for the node's kernel: install a newer one, \
             or give its handler `runsc-flags: [--network=host]`)"
            ))
        }
        other => other,
    }
}

/// With `--network=host`, gVisor's kernel binds the containers' ports on the node, and has the
/// pause container's capabilities.
pub fn allow_low_ports(pause: &mut Spec) {
    let allowed = Some([Capability::NetBindService].into());
    if let Some(process) = pause.process_mut() {
        let mut capabilities = process.capabilities().clone().unwrap_or_default();
        capabilities
            .set_bounding(allowed.clone())
            .set_permitted(allowed.clone())
            .set_effective(allowed);
        process.set_capabilities(Some(capabilities));
    }
}
