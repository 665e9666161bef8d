//! AppArmor profiles, which the kernel has to know before a container can be put under one.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use parking_lot::Mutex;

use crate::{AppArmor, Error, Security};

const LOADED_PROFILES_FILE: &str = "/sys/kernel/security/apparmor/profiles";
/// The name of the RuntimeDefault profile. It is the same as containerd's, which other profiles and
/// audit rules refer to.
const DEFAULT_PROFILE_NAME: &str = "cri-containerd.apparmor.d";
/// The set of features that the default profile is written for. AppArmor 2 lacks this file, and the
/// `abi` rule.
const ABI_FILE: &str = "/etc/apparmor.d/abi/3.0";

/// Whether this process has loaded the default profile. One that it finds in the kernel may be from
/// an earlier release.
static IS_DEFAULT_CURRENT: Mutex<bool> = Mutex::new(false);

/// Returns the name of the container's AppArmor profile, or `None` if it is unconfined. Loads the
/// default profile when needed.
pub fn of_container(security: &Security) -> Result<Option<String>, Error> {
    match &security.apparmor {
        _ if security.privileged => Ok(None),
        AppArmor::Unconfined => Ok(None),
        AppArmor::Localhost(name) if is_loaded(Path::new(LOADED_PROFILES_FILE), name) => {
            Ok(Some(name.clone()))
        }
        AppArmor::Localhost(name) => Err(Error::InvalidSpec(format!(
            "apparmor profile not found {name}"
        ))),
        AppArmor::RuntimeDefault => {
            ensure_default(
                &mut IS_DEFAULT_CURRENT.lock(),
                Path::new(LOADED_PROFILES_FILE),
                load,
            )?;
            Ok(Some(DEFAULT_PROFILE_NAME.to_owned()))
        }
    }
}

/// Replaces the default profile if the kernel has it, which takes effect in running containers too.
/// Blocks.
pub fn update_default() {
    let profiles = Path::new(LOADED_PROFILES_FILE);
    if is_loaded(profiles, DEFAULT_PROFILE_NAME) {
        // This fails only for a profile that has been unloaded meanwhile, and the next container
        // reports that.
        let _ = ensure_default(&mut IS_DEFAULT_CURRENT.lock(), profiles, load);
    }
}

/// Loads the default profile unless the kernel has the current one. An older one that cannot be
/// replaced stays in use.
fn ensure_default(
    is_current: &mut bool,
    profiles: &Path,
    load: impl FnOnce(&str) -> Result<(), String>,
) -> Result<(), Error> {
    let is_present = is_loaded(profiles, DEFAULT_PROFILE_NAME);
    if is_present && *is_current {
        return Ok(());
    }
    match load(&default_profile(Path::new(ABI_FILE).exists())) {
        Ok(()) => *is_current = true,
        Err(error) if is_present => {
            tracing::warn!(error, "cannot replace the default apparmor profile")
        }
        Err(why) => {
            return Err(Error::InvalidSpec(format!(
                "failed to load the default apparmor profile: {why}"
            )));
        }
    }
    Ok(())
}

/// Returns true if the kernel's list in the file `profiles` has the profile. Its lines are
/// `name (mode)`.
fn is_loaded(profiles: &Path, name: &str) -> bool {
    let text = std::fs::read_to_string(profiles).unwrap_or_default();
    text.lines().any(|line| {
        line.rsplit_once(" (")
            .is_some_and(|(known, _)| known == name)
    })
}

/// Loads the text of a profile into the kernel with `apparmor_parser`.
fn load(profile: &str) -> Result<(), String> {
    let mut parser = Command::new("apparmor_parser")
        .arg("-Kr")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("apparmor_parser: {error}"))?;
    if let Some(mut input) = parser.stdin.take() {
        input
            .write_all(profile.as_bytes())
            .map_err(|error| format!("apparmor_parser: {error}"))?;
    }
    let output = parser
        .wait_with_output()
        .map_err(|error| format!("apparmor_parser: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!(
            "apparmor_parser: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )),
    }
}

/// Returns the text of the default profile, which denies mounts and most writes to `/proc` and
/// `/sys`.
///
/// It allows signals from runc and crun, which have their own profiles since AppArmor 4 and could
/// otherwise not stop the container. Under `no_new_privs` the profile is stacked on the runtime's,
/// so a container's processes also know each other by a label such as `NAME//&crun`
/// (containerd/containerd#12886). Without the `abi` rule, Linux 6.17 denies them Unix sockets
/// (containerd/containerd#12726).
fn default_profile(has_abi: bool) -> String {
    let abi = if has_abi { "abi <abi/3.0>,\n" } else { "" };
    format!(
        "{abi}#include <tunables/global>\n\
         profile {DEFAULT_PROFILE_NAME} flags=(attach_disconnected,mediate_deleted) {{\n\
           #include <abstractions/base>\n\
           network,\n  capability,\n  file,\n  umount,\n\
           signal (receive) peer=unconfined,\n  signal (receive) peer=runc,\n  signal (receive) peer=crun,\n\
           signal (send,receive) peer={DEFAULT_PROFILE_NAME},\n\
           signal (send,receive) peer=\"{DEFAULT_PROFILE_NAME}//&*\",\n\
           ptrace (trace,read,tracedby,readby) peer={DEFAULT_PROFILE_NAME},\n\
           ptrace (trace,read,tracedby,readby) peer=\"{DEFAULT_PROFILE_NAME}//&*\",\n\
           deny mount,\n\
           deny @{{PROC}}/{{[^1-9],[^1-9][^0-9],[^1-9s][^0-9y][^0-9s],[^1-9][^0-9][^0-9][^0-9]*}}/** w,\n\
           deny @{{PROC}}/sys/[^k]** w,\n  deny @{{PROC}}/sys/kernel/{{?,??,[^s][^h][^m]**}} w,\n\
           deny @{{PROC}}/sysrq-trigger rwklx,\n  deny @{{PROC}}/mem rwklx,\n  deny @{{PROC}}/kmem rwklx,\n\
           deny @{{PROC}}/kcore rwklx,\n\
           deny /sys/[^f]*/** wklx,\n  deny /sys/f[^s]*/** wklx,\n  deny /sys/fs/[^c]*/** wklx,\n\
           deny /sys/fs/c[^g]*/** wklx,\n  deny /sys/fs/cg[^r]*/** wklx,\n\
           deny /sys/firmware/** rwklx,\n  deny /sys/kernel/security/** rwklx,\n\
           deny /sys/devices/virtual/powercap/** rwklx,\n\
         }}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn profiles_are_known_by_their_whole_names() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("profiles");
        std::fs::write(
            &file,
            "cri-containerd.apparmor.d (enforce)\n/usr/bin/man (complain)\n",
        )
        .expect("written");
        for (name, loaded) in [
            (DEFAULT_PROFILE_NAME, true),
            ("/usr/bin/man", true),
            ("man", false),
            ("", false),
        ] {
            assert_eq!(is_loaded(&file, name), loaded, "{name}");
        }
    }

    #[test]
    fn a_default_profile_that_is_found_in_the_kernel_is_replaced_once() {
        let directory = tempfile::tempdir().expect("a directory");
        let (file, mut is_current) = (directory.path().join("profiles"), false);
        let fails = |_: &str| Err("no parser".to_owned());
        ensure_default(&mut is_current, &file, fails)
            .expect_err("there is no profile to fall back on");
        std::fs::write(&file, "cri-containerd.apparmor.d (enforce)\n").expect("written");
        ensure_default(&mut is_current, &file, fails).expect("the older profile stays in use");
        let mut loads = 0;
        for _ in 0..2 {
            let counts = |_: &str| {
                loads += 1;
                Ok(())
            };
            ensure_default(&mut is_current, &file, counts).expect("loaded");
        }
        assert_eq!(loads, 1);
        std::fs::write(&file, "").expect("written");
        ensure_default(&mut is_current, &file, fails)
            .expect_err("an unloaded profile is loaded again");
    }
}
