//! The messages that Keelson's processes exchange: generated from the files under `proto/`, and the
//! codec that their services share.

#![forbid(unsafe_code)]
// Comments in .proto files are lists in their own form, which the generator does not indent as
// rustdoc wants.
#![allow(clippy::doc_lazy_continuation)]

pub mod codec;
pub mod line;
pub mod paging;
pub mod pipeline;

/// The API server's gRPC listener.
pub mod api {
    tonic::include_proto!("keelson.api.v1");
}

/// How a terminating pod leaves all proxies before it is stopped.
pub mod endpoints {
    tonic::include_proto!("keelson.endpoints.v1");
}

/// What a node agent does for the API server.
pub mod node {
    tonic::include_proto!("keelson.node.v1");
}

/// How backups reach a node's volumes.
pub mod volumes {
    tonic::include_proto!("keelson.volumes.v1");
}

/// The promises under which fenced pods run.
pub mod promises {
    tonic::include_proto!("keelson.promises.v1");
}

/// What a node has lately seen go wrong.
pub mod observation {
    tonic::include_proto!("keelson.observation.v1");

    /// Where the node proxy and the gateway are asked, in the runtime directory of each.
    pub const SOCKET: &str = "seen.sock";

    /// `keelson why --try` and `keelson doctor` connect from these ports of a pod, so that no node
    /// counts the connection as the pod's. A packet mark would not leave the pod's network
    /// namespace. The ports lie just above Linux's ephemeral range.
    pub const TRIAL_PORTS: std::ops::RangeInclusive<u16> = 61_008..=61_023;
}

/// Probes of the network between machines.
pub mod paths {
    tonic::include_proto!("keelson.paths.v1");
}

/// Metadata of a call of PortForward, once for each address of the pod: connections go there, and
/// not to its loopback.
pub const POD_ADDRESS: &str = "keelson-pod-address";

/// etcd's v3 API, which raftstore serves.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// Metadata of a call of etcd's Watch, whatever its value: the client knows of its own changes from
/// their responses, so its watch may tell of one a moment later ([`store`]'s pipeline).
pub const KNOWS_OWN_CHANGES: &str = "keelson-knows-own-changes";

/// A read of this key, last in a transaction's failure branch, marks the renewal of a Kubernetes
/// Lease: the store need not have it on the disk before it responds. To etcd, and to earlier
/// releases, it is a read like any other.
pub const RENEWAL: &str = "keelson.dev/renewal";
/// Where the Leases are whose renewals can be marked.
pub const RENEWED_PREFIXES: [&str; 2] = [
    "/registry/leases/kube-node-lease/",
    "/registry/leases/kube-system/",
];
/// As [`RENEWAL`], for a write that a store which is out of space still takes, because it is needed
/// to free space or to keep the cluster safe.
pub const ESSENTIAL: &str = "keelson.dev/essential";

/// A witness advertises its client URLs with this prefix, so that no API server takes them for
/// endpoints.
pub const WITNESS_SCHEME: &str = "witness+";

/// The records and events of etcd's v3 API.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

pub use keelson::raft::v1 as raft;
pub use keelson::repair::v1 as repair;
pub use keelson::store::v1 as store;

/// Packages that use etcd's messages: nested as deep as their names, because the generated paths
/// count on it.
mod keelson {
    pub mod store {
        /// raftstore's own service beside etcd's API: many calls over one stream.
        pub mod v1 {
            tonic::include_proto!("keelson.store.v1");
        }
    }

    pub mod repair {
        /// How members check and repair each other.
        pub mod v1 {
            tonic::include_proto!("keelson.repair.v1");
        }
    }

    pub mod raft {
        /// What the members of a raftstore cluster say to each other.
        pub mod v1 {
            tonic::include_proto!("keelson.raft.v1");
        }
    }
}
