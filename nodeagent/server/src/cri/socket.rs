//! The socket, which only root may open, and its further names.
//!
//! The further names are hard links, which also work in a pod that mounts only their directory. The
//! inode shows that a name is ours, also to `keelson down`. A containerd that starts later replaces
//! the link at its path, as it does any socket that it finds there.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use keelson_files::{PARENTS, Volatile};
use keelson_process::SocketStore;
use nodeagent_host::machine::kubelet_directory::is_same;
use nodeagent_resources::plugins::server;
use tokio::net::UnixListener;

const NAME: &str = "cri.sock";

/// A pod that has mounted the socket itself would never reach a new one, so `store` keeps it from
/// one agent to the next.
pub fn open(
    directory: &Path,
    names: &[PathBuf],
    store: Option<&SocketStore>,
) -> io::Result<UnixListener> {
    let path = directory.join(NAME);
    let listener = match store
        .and_then(|store| store.take().pop())
        .filter(|_| path.exists())
    {
        Some(kept) => UnixListener::from_std(kept.into())?,
        None => {
            names
                .iter()
                .filter(|name| is_same(name, &path))
                .try_for_each(|stale| Volatile.remove(stale))?;
            // The umask lets no other user write to it, which is what it takes to connect.
            server::listen(directory, NAME)?
        }
    };
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    if let Some(store) = store {
        store.replace(&[listener.as_fd()])?;
    }
    for name in names.iter().filter(|name| !is_same(name, &path)) {
        let made = name
            .parent()
            .map_or(Ok(()), |parent| Volatile.create_directory(parent, PARENTS));
        if let Err(error) = made.and_then(|()| fs::hard_link(&path, name)) {
            tracing::info!(path = %name.display(), %error, "the CRI socket is not at this path");
        }
    }
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[tokio::test]
    async fn free_names_lead_to_the_socket_also_after_a_restart() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let (root, store) = (directory.path(), SocketStore::new()?);
        let names = ["free/containerd.sock", "taken.sock"].map(|name| root.join(name));
        let _other = UnixListener::bind(&names[1])?;

        drop(open(root, &names, None)?);
        drop(open(root, &names, Some(&store))?);
        let mounted = root.join("mounted.sock");
        fs::hard_link(&names[0], &mounted)?;
        let listener = open(root, &names, Some(&store))?;
        for path in [&names[0], &mounted] {
            let _client = UnixStream::connect(path)?;
            listener.accept().await?;
        }
        assert_eq!(names[0].metadata()?.mode() & 0o777, 0o600);
        assert!(!is_same(&names[1], &root.join(NAME)));
        Ok(())
    }
}
