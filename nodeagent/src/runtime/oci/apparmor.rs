//! AppArmor profiles, which the kernel has to know before a container can be put under one.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::runtime::{AppArmor, Error, Security};

const LOADED: &str = "/sys/kernel/security/apparmor/profiles";
/// By the name that containerd has for its own, which serves as well where it is loaded already.
const DEFAULT: &str = "cri-containerd.apparmor.d";

/// The name of the profile; `None`: the container is not confined.
pub fn of_container(security: &Security) -> Result<Option<String>, Error> {
    match &security.apparmor {
        _ if security.privileged => Ok(None),
        AppArmor::Unconfined => Ok(None),
        AppArmor::Localhost(name) if is_loaded(Path::new(LOADED), name) => Ok(Some(name.clone())),
        AppArmor::Localhost(name) => Err(Error::InvalidSpec(format!("apparmor profile not found {name}"))),
        AppArmor::RuntimeDefault => {
            if !is_loaded(Path::new(LOADED), DEFAULT) {
                load(&default())
                    .map_err(|why| Error::InvalidSpec(format!("failed to load the default apparmor profile: {why}")))?;
            }
            Ok(Some(DEFAULT.to_owned()))
        }
    }
}

/// Lines are `name (mode)`.
fn is_loaded(profiles: &Path, name: &str) -> bool {
    let text = std::fs::read_to_string(profiles).unwrap_or_default();
    text.lines().any(|line| line.rsplit_once(" (").is_some_and(|(known, _)| known == name))
}

/// By AppArmor's own parser, which knows how the kernel wants it.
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

/// A container may do what its capabilities and namespaces let it, but not turn the machine's own knobs. Since AppArmor 4
/// runc has a profile of its own, and could not stop a container that takes no signal from that.
fn default() -> String {
    format!(
        "#include <tunables/global>\n\
         profile {DEFAULT} flags=(attach_disconnected,mediate_deleted) {{\n\
           #include <abstractions/base>\n\
           network,\n  capability,\n  file,\n  umount,\n\
           signal (receive) peer=unconfined,\n  signal (receive) peer=runc,\n\
           signal (send,receive) peer={DEFAULT},\n\
           ptrace (trace,read,tracedby,readby) peer={DEFAULT},\n\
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
        for (name, loaded) in [(DEFAULT, true), ("/usr/bin/man", true), ("man", false), ("", false)] {
            assert_eq!(is_loaded(&file, name), loaded, "{name}");
        }
    }
}
