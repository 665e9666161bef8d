//! Users and groups by the root file system's own /etc/passwd and /etc/group.

use std::collections::HashSet;
use std::path::Path;

use super::RootFs;
use crate::{ContainerSpec, Error};

/// The size limit for an image's `/etc/passwd` and `/etc/group`. Real files are far smaller.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Reads a text file of the image, or returns an empty string if it is missing. Anything but a
/// regular file is rejected, since runc would open it too.
fn read(root: &RootFs, path: &str) -> Result<String, Error> {
    let text = root
        .find(Path::new(path))
        .and_then(|file| file.map(|file| file.read(MAX_FILE_BYTES)).transpose());
    let text = text
        .map_err(|error| Error::InvalidSpec(format!("cannot read the image's {path}: {error}")))?;
    Ok(String::from_utf8_lossy(&text.unwrap_or_default()).into_owned())
}

/// The user and groups that a container runs as.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub uid: u32,
    pub gid: u32,
    pub additional_gids: Vec<u32>,
    /// The user's home directory from `/etc/passwd`.
    pub home: Option<String>,
}

/// An entry of `/etc/passwd`.
struct Account {
    name: String,
    uid: u32,
    gid: u32,
    home: String,
}

/// Determines a container's user and groups from its security context and its image, and enforces
/// `runAsNonRoot`. `image_user` is the image's `USER`: empty, `name`, `uid`, `name:group`,
/// `uid:gid`, …
pub fn resolve(spec: &ContainerSpec, image_user: &str, root: &RootFs) -> Result<Identity, Error> {
    let security = &spec.security;
    let (image_name, image_group) = match image_user.split_once(':') {
        Some((name, group)) => (name, Some(group).filter(|group| !group.is_empty())),
        None => (image_user, None),
    };
    let accounts = parse_passwd(&read(root, "/etc/passwd")?);
    let groups = read(root, "/etc/group")?;

    let account = match (security.run_as_user, image_name) {
        (Some(uid), _) => {
            let uid = checked_id(uid, "runAsUser")?;
            find_uid(&accounts, uid)
        }
        (None, "") => find_uid(&accounts, 0),
        (None, name) => match name.parse::<u32>() {
            Ok(uid) => find_uid(&accounts, uid),
            Err(_) if security.run_as_non_root => {
                return Err(Error::RunAsNonNumericUser(name.to_string()));
            }
            Err(_) => accounts
                .into_iter()
                .find(|account| account.name == name)
                .ok_or_else(|| {
                    Error::InvalidSpec(format!(
                        "unable to find user {name}: no matching entries in passwd file"
                    ))
                })?,
        },
    };
    if security.run_as_non_root && account.uid == 0 {
        return Err(if security.run_as_user.is_some() {
            Error::RunAsUserRoot
        } else {
            Error::RunAsNonRoot
        });
    }
    let gid = match (security.run_as_group, security.run_as_user, image_group) {
        (Some(gid), _, _) => checked_id(gid, "runAsGroup")?,
        // The image's group goes with the image's user only.
        (None, None, Some(group)) => match group.parse() {
            Ok(gid) => gid,
            Err(_) => group_id(&groups, group).ok_or_else(|| {
                Error::InvalidSpec(format!(
                    "unable to find group {group}: no matching entries in group file"
                ))
            })?,
        },
        _ => account.gid,
    };
    let mut additional = vec![gid];
    additional.extend(memberships(&groups, &account.name).filter(|_| !security.strict_groups));
    for extra in &security.supplemental_groups {
        additional.push(checked_id(*extra, "supplementalGroups")?);
    }
    let mut seen = HashSet::new();
    additional.retain(|group| seen.insert(*group));
    // To the kernel the highest id means "no change", and the process would stay root
    // (CVE-2024-40635).
    if let Some(large) = additional
        .iter()
        .chain([&account.uid])
        .find(|id| i32::try_from(**id).is_err())
    {
        return Err(Error::InvalidSpec(format!(
            "user or group id {large} is out of range"
        )));
    }
    let home = (!account.home.is_empty()).then_some(account.home);
    Ok(Identity {
        uid: account.uid,
        gid,
        additional_gids: additional,
        home,
    })
}

/// Converts a user or group ID to `u32`. The error names `field`.
fn checked_id(number: i64, field: &str) -> Result<u32, Error> {
    u32::try_from(number)
        .map_err(|_| Error::InvalidSpec(format!("{field} {number} is out of range")))
}

/// Returns the account with this UID. As in other runtimes, an unlisted UID gets a nameless account
/// in group 0.
fn find_uid(accounts: &[Account], uid: u32) -> Account {
    match accounts.iter().find(|account| account.uid == uid) {
        Some(found) => Account {
            name: found.name.clone(),
            uid,
            gid: found.gid,
            home: found.home.clone(),
        },
        None => Account {
            name: String::new(),
            uid,
            gid: 0,
            home: String::new(),
        },
    }
}

fn parse_passwd(passwd: &str) -> Vec<Account> {
    passwd
        .lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.trim().split(':').collect();
            Some(Account {
                name: fields.first()?.to_string(),
                uid: fields.get(2)?.parse().ok()?,
                gid: fields.get(3)?.parse().ok()?,
                home: fields.get(5).unwrap_or(&"").to_string(),
            })
        })
        .collect()
}

/// Looks up the GID of group `name` in the text of `/etc/group`.
fn group_id(groups: &str, name: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        let mut fields = line.trim().split(':');
        (fields.next() == Some(name))
            .then(|| fields.nth(1)?.parse().ok())
            .flatten()
    })
}

/// Returns the GIDs of the groups that list user `name` as a member in the text of `/etc/group`.
fn memberships<'a>(groups: &'a str, name: &'a str) -> impl Iterator<Item = u32> + 'a {
    groups
        .lines()
        .filter(|_| !name.is_empty())
        .filter_map(move |line| {
            let fields: Vec<&str> = line.trim().split(':').collect();
            let member = fields.get(3)?.split(',').any(|member| member == name);
            member.then(|| fields.get(2)?.parse().ok()).flatten()
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Security;

    fn root() -> (tempfile::TempDir, RootFs) {
        let directory = tempfile::tempdir().expect("directory");
        std::fs::create_dir(directory.path().join("etc")).expect("etc");
        std::fs::write(
            directory.path().join("etc/passwd"),
            "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102:web:/var/www:/sbin/nologin\n",
        )
        .expect("passwd");
        std::fs::write(
            directory.path().join("etc/group"),
            "root:x:0:\nwww:x:102:\nlog:x:4:web,root\n",
        )
        .expect("group");
        let root = RootFs {
            directories: vec![directory.path().to_path_buf()],
        };
        (directory, root)
    }

    fn spec(security: Security) -> ContainerSpec {
        ContainerSpec {
            security,
            ..ContainerSpec::default()
        }
    }

    #[test]
    fn users_come_from_the_security_context_or_the_image() {
        let (_directory, root) = root();
        let user = |uid| Security {
            run_as_user: Some(uid),
            ..Security::default()
        };
        let table = [
            (Security::default(), "", (0, 0, vec![0, 4])),
            (Security::default(), "web", (101, 102, vec![102, 4])),
            (Security::default(), "101", (101, 102, vec![102, 4])),
            (Security::default(), "web:log", (101, 4, vec![4])),
            (Security::default(), "7:9", (7, 9, vec![9])),
            (user(101), "root:root", (101, 102, vec![102, 4])),
            (user(5000), "", (5000, 0, vec![0])),
            (
                Security {
                    run_as_group: Some(3),
                    supplemental_groups: vec![77, 3],
                    ..user(5000)
                },
                "",
                (5000, 3, vec![3, 77]),
            ),
        ];
        for (security, image_user, (uid, gid, groups)) in table {
            let identity = resolve(&spec(security.clone()), image_user, &root).expect("identity");
            assert_eq!(
                (identity.uid, identity.gid, identity.additional_gids),
                (uid, gid, groups),
                "{security:?} {image_user}"
            );
        }
        assert!(resolve(&spec(Security::default()), "nobody-here", &root).is_err());
        assert!(resolve(&spec(Security::default()), "4294967295", &root).is_err());
        assert!(resolve(&spec(Security::default()), "web:nogroup", &root).is_err());
    }

    #[test]
    fn run_as_non_root_is_held() {
        let (_directory, root) = root();
        let security = Security {
            run_as_non_root: true,
            ..Security::default()
        };
        assert!(matches!(
            resolve(&spec(security.clone()), "", &root),
            Err(Error::RunAsNonRoot)
        ));
        assert!(matches!(
            resolve(&spec(security.clone()), "web", &root),
            Err(Error::RunAsNonNumericUser(_))
        ));
        let asked = Security {
            run_as_user: Some(0),
            ..security.clone()
        };
        assert!(matches!(
            resolve(&spec(asked), "101", &root),
            Err(Error::RunAsUserRoot)
        ));
        assert!(resolve(&spec(security), "101", &root).is_ok());
    }

    #[test]
    fn a_named_pipe_in_the_place_of_either_file_is_refused() {
        for name in ["etc/passwd", "etc/group"] {
            let (directory, root) = root();
            std::fs::remove_file(directory.path().join(name)).expect("removed");
            nix::unistd::mkfifo(&directory.path().join(name), nix::sys::stat::Mode::S_IRWXU)
                .expect("a pipe");
            let error = resolve(&spec(Security::default()), "", &root).expect_err("refused");
            assert_eq!(
                error.to_string(),
                format!("cannot read the image's /{name}: it is not a regular file")
            );
        }
    }
}
