//! A trial restore: a backup's objects to look at and to copy from, in a cluster that touches
//! nobody.
//!
//! It is a store and an API server in a network namespace that has nothing but loopback, so
//! whatever its objects and flags name cannot be reached: webhooks, ACME, nodes, other servers. No
//! node and no controller runs, so no pod starts and the objects stay as they were. The supervisor
//! relays its ports to this machine's loopback. It has a CA and a token issuer of its own, so
//! credentials of the real cluster do not work here, nor the other way round.

use std::path::PathBuf;

use keelson_machine::cluster::{Cluster, Flags, Layout, Network, Networking, Settings};
use keelson_machine::files;
use keelson_membership::incarnation;
use keelson_terminal::{Error, Result};

pub const NOTICE: &str = "This is a trial restore: only its API runs, on loopback, and it reaches no other machine. \
    To remove it: keelson down --purge";

/// For commands that would reach out, or make something that passes for the real cluster's.
pub fn refuse(cluster: &Cluster) -> Result<()> {
    match cluster.is_trial {
        true => Err(Error::new("this cluster is a trial restore")
            .hint("type the command on the real cluster; to restore in earnest, purge this one and leave --trial out")),
        false => Ok(()),
    }
}

/// Makes a trial of the cluster that a backup has put into `draft`.
pub fn isolate(
    draft: &Layout,
    real: &Cluster,
    slot: u8,
    encryption: Option<PathBuf>,
) -> Result<Cluster> {
    // What the servers have sealed in the store opens with `sa.key`.
    let is_identity = |name: &&String| {
        *name != "sa.key"
            && [".crt", ".key", ".subject"]
                .iter()
                .any(|ending| name.ends_with(ending))
    };
    let pki = files::names(&draft.pki());
    let mut removed: Vec<_> = pki
        .iter()
        .filter(is_identity)
        .map(|name| draft.pki().join(name))
        .collect();
    let is_kubeconfig = |path: &PathBuf| {
        path.extension()
            .is_some_and(|extension| extension == "kubeconfig")
    };
    removed.extend(
        files::entries(&draft.configuration())
            .into_iter()
            .filter(is_kubeconfig),
    );
    removed.extend([
        draft.config_file(),
        draft.config_file().with_added_extension("d"),
        draft.backup_schedule(),
    ]);
    removed.push(draft.config_file_as_yml());
    removed.extend(["servers.json", "members"].map(|name| draft.configuration().join(name)));
    removed.iter().try_for_each(|path| files::remove(path))?;
    incarnation::forget(draft)?;

    let flag = encryption.map(|file| {
        (
            "apiserver".to_owned(),
            vec![format!("--encryption-provider-config={}", file.display())],
        )
    });
    let flags: Flags = flag.into_iter().collect();
    Ok(Cluster {
        is_trial: true,
        settings: Some(Settings {
            given: flags.clone(),
            ..Settings::default()
        }),
        extra_flags: flags,
        ranges: real.ranges,
        networking: Networking {
            encryption: None,
            ..real.networking.clone()
        },
        cluster_dns: real.cluster_dns,
        cluster_domain: real.cluster_domain.clone(),
        ..Cluster::new(slot, Network::Namespaces, 1, 1, real.binaries.clone())
    })
}
