//! A server whose cluster has been restored or recovered elsewhere. Its store is of an earlier
//! incarnation, so it stays stopped.

use keelson_machine::cluster::{Cluster, Layout};
use keelson_terminal::{Error, Result};

use super::record;
use super::statement::Statement;

fn error(cluster: &Cluster, successor: &Statement) -> Error {
    if cluster.is_witness {
        return Error::new(format!("this witness is superseded, and stays stopped: the cluster was {successor}"))
            .hint("on a server type `keelson token create --role witness`, and then here the command that it prints");
    }
    Error::new(format!("this server is superseded, and stays stopped: the cluster was {successor}")).hint(
        "on a server of that cluster type `keelson token create --role server`, and then here the command that it prints; \
         volumes and images stay. To go on from this server's data instead: keelson down; keelson store recover --force --others-are-gone",
    )
}

/// Fails on a server or a witness that is superseded.
pub fn refuse(layout: &Layout, cluster: &Cluster) -> Result<()> {
    record::successor(layout, cluster)?.map_or(Ok(()), |successor| Err(error(cluster, &successor)))
}
