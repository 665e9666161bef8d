//! AppArmor profiles, which the kernel has to know before a container can be put under one.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::{AppArmor, Error, Security};

const LOADED_PROFILES_FILE: &str = "/sys/kernel/security/apparmor/profiles";
/// The name of the RuntimeDefault profile. It is the same as containerd's, so that containerd's profile is used if it is
/// already loaded.
const DEFAULT_PROFILE_NAME: &str = "cri-containerd.apparmor.d";

/// Returns the name of the container's AppArmor profile, or `None` if it is unconfined. Loads the default profile when needed.
pub fn of_container(security: &Security) -> Result<Option<String>, Error> {
    match &security.apparmor {
        _ if security.privileged => Ok(None),
        AppArmor::Unconfined => Ok(None),
        AppArmor::Localhost(name) if is_loaded(Path::new(LOADED_PROFILES_FILE), name) => Ok(Some(name.clone())),
        AppArmor::Localhost(name) => Err(Error::InvalidSpec(format!("apparmor profile not found {name}"))),
        AppArmor::RuntimeDefault => {
            if !is_loaded(Path::new(LOADED_PROFILES_FILE), DEFAULT_PROFILE_NAME) {
                load(&default_profile())
                    .map_err(|why| Error::InvalidSpec(format!("failed to load the default apparmor profile: {why}")))?;
            }
            Ok(Some(DEFAULT_PROFILE_NAME.to_owned()))
        }
    }
}

/// Returns true if the kernel's list in the file `profiles` has the profile. Its lines are `name (mode)`.
fn is_loaded(profiles: &Path, name: &str) -> bool {
    let text = std::fs::read_to_string(profiles).unwrap_or_default();
    text.lines().any(|line| line.rsplit_once(" (").is_some_and(|(known, _)| known == name))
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
        input.write_all(profile.as_bytes()).map_err(|error| format!("apparmor_parser: {error}"))?;
    }
    let output = parser.wait_with_output().map_err(|error| format!("apparmor_parser: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("apparmor_parser: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// Returns the text of the default profile, which denies mounts and most writes to `/proc` and `/sys`. It allows signals from
/// runc, which has its own profile since AppArmor 4 and could otherwise not stop the container.
fn default_profile() -> String {
    format!(
        "#include <tunables/global>\n\
         profile {DEFAULT_PROFILE_NAME} flags=(attach_disconnected,mediate_deleted) {{\n\
           #include <abstractions/base>\n\
           network,\n  capability,\n  file,\n  umount,\n\
           signal (receive) peer=unconfined,\n  signal (receive) peer=runc,\n\
           signal (send,receive) peer={DEFAULT_PROFILE_NAME},\n\
           ptrace (trace,read,tracedby,readby) peer={DEFAULT_PROFILE_NAME},\n\
           deny mount,\n\
           deny @{{PROC}}/{{[^1-9],[^1-9][^0-9],[^1-9s][^0-9y][^0-9s],[^1-9][^0-9][^0-9][^0-9]*}}/** w,\n\
           deny @{{PROC}}/sys/[^k]** w,\n  deny @{{PROC}}/sys/kernel/{{?,??,[^s][^h][^m]**}} w,\n\
           deny @{{PROC}}/sysrq-trigger rwklx,\n  deny @{{PROC}}/mem rwklx,\n  deny @{{PROC}}/kmem rwklx,\n\
           deny @{{PROC}}/kcore rwklx,\n\
           deny /sys/[^f]*/** wklx,\n  deny /sys/f[^s]*/** wklx,\n  deny /sys/fs/[^c]*/** wklx,\n\
           deny /sys/fs/c[^g]*/** wklx,\n  deny /sys/fs/cg[^r]*/** wklx,\n\
           deny /sys/firmware/** rwklx,\n  deny /sys/kernel/security/** rwklx,\n\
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
        std::fs::write(&file, "cri-containerd.apparmor.d (enforce)\n/usr/bin/man (complain)\n").expect("written");
        for (name, loaded) in [(DEFAULT_PROFILE_NAME, true), ("/usr/bin/man", true), ("man", false), ("", false)] {
            assert_eq!(is_loaded(&file, name), loaded, "{name}");
        }
    }
}
