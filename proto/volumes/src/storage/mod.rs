//! The annotations, labels and finalizers that the storage components share.

/// On a claim: its binding is complete, and it will get no other volume.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or a volume: the controller made the binding, and not the user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node that the scheduler chose for the first pod that uses it.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// On a claim: the provisioner that is to create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
pub const BETA_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// On a volume: the provisioner that created it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The finalizer that keeps a claim while pods use it.
pub const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";
/// The finalizer that keeps a volume while it is bound to a claim.
pub const VOLUME_PROTECTION: &str = "kubernetes.io/pv-protection";
/// The annotation that named the class before `storageClassName` existed. It takes precedence over
/// the field.
pub const BETA_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// On a StorageClass: with `true`, claims that name no class get this one.
pub const DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
pub const BETA_DEFAULT_CLASS: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// On a StorageClass: its other names. When a claim asks for one of them, a copy of the class is
/// created under that name.
pub const ALIASES: &str = "keelson.dev/aliases";

/// Splits the value of [`ALIASES`].
pub fn aliases(list: &str) -> impl Iterator<Item = &str> {
    list.split(',')
        .map(str::trim)
        .filter(|name| !name.is_empty())
}

/// The built-in provisioner of directories on nodes. The controllers create the PersistentVolume,
/// and the agent of its node creates and removes the directory.
pub mod directories {
    pub const PROVISIONER: &str = "keelson.dev/local-path";
    /// The class that a new cluster has.
    pub const CLASS: &str = "standard";
    /// On a node: the directory in which its agent keeps the volumes.
    pub const FOLDER: &str = "keelson.dev/volumes";
    /// A label of the volume: the node whose disk it is on.
    pub const NODE: &str = "keelson.dev/node";
    /// The finalizer that keeps the volume until the agent has removed the directory.
    pub const FINALIZER: &str = "keelson.dev/directory";
    /// On a volume: `true` while its directory is yet to be created, and `false` from then on.
    pub const CREATE: &str = "keelson.dev/create-directory";
    /// On a local volume, with the value `false`: pods' fsGroup does not change its files, as it
    /// does not change those of a hostPath volume.
    pub const FS_GROUP: &str = "keelson.dev/fs-group";
    /// An annotation of a node whose agent confirms each new directory, by setting [`CREATE`] to
    /// `false`.
    pub const CONFIRMS: &str = "keelson.dev/confirms-directories";
}

/// The conditions, reasons and messages by which components report damage on a node's disk.
pub mod damage {
    /// Conditions of a Node, each with what to do about it.
    pub const CONDITIONS: [(&str, &str); 3] = [
        (
            IMAGES_DAMAGED,
            "let the node reach their registry, or on its machine type `keelson images load FILE`",
        ),
        (VOLUMES_LOST, RECOVER_VOLUME),
        (PODS_STALLED, RECOVER_POD),
    ];
    pub const IMAGES_DAMAGED: &str = "ImagesDamaged";
    pub const VOLUMES_LOST: &str = "VolumesLost";
    /// The message of this condition lists what hangs, each as `WHAT of pod NAMESPACE/NAME`, after
    /// a colon and separated by commas.
    pub const PODS_STALLED: &str = "PodsStalled";
    pub const RECOVER_POD: &str =
        "for a volume, check its file server or disk; for a shim, delete the pod";
    pub const RECOVER_VOLUME: &str = "mount the disk or put the directory back, or accept the loss: \
        kubectl annotate pv NAME keelson.dev/create-directory=true --overwrite";
    /// Reasons of events of a volume and its claim.
    pub const DATA_LOST: &str = "VolumeDataLost";
    pub const DATA_PRESENT: &str = "VolumeDirectoryPresent";
    /// A phrase in the messages of these events, and of a pod's FailedMount event.
    pub const DATA_IS_GONE: &str = "the volume's data is gone";
    /// A file in the agent's directory that says why containerd was given a new database.
    pub const RUNTIME_RESET_FILE: &str = "runtime-reset";
}

pub mod backups;
pub mod kept;
pub mod loss;
pub mod sized;
pub mod snapshots;
