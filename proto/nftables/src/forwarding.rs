//! IPv6 forwarding in the network namespace that the thread is in.

use std::path::Path;
use std::{fs, io};

const INTERFACES: &str = "/proc/sys/net/ipv6/conf";

/// Switches it on, unless it is on.
///
/// A kernel that forwards ignores router advertisements, and deletes the default routes that it has
/// learnt from them, on every interface whose `accept_ra` is 1. So those interfaces get 2 first.
/// Later ones do not: they may lead to pods.
pub fn enable_ipv6() -> io::Result<()> {
    let has =
        |file: &Path, value: &str| fs::read_to_string(file).is_ok_and(|text| text.trim() == value);
    let switch = Path::new(INTERFACES).join("all/forwarding");
    if has(&switch, "1") {
        return Ok(());
    }
    for interface in fs::read_dir(INTERFACES)? {
        let interface = interface?.path();
        let accept_ra = interface.join("accept_ra");
        if !interface.ends_with("default")
            && has(&accept_ra, "1")
            && has(&interface.join("forwarding"), "0")
        {
            match keelson_files::overwrite(accept_ra, "2") {
                // The interface has just gone.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                written => written?,
            }
        }
    }
    keelson_files::overwrite(switch, "1")
}
