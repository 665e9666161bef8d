//! What the rest of the agent knows of an image.

/// A present image, unpacked and ready to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The full reference that it was asked by, e.g. `docker.io/library/nginx:alpine`.
    pub reference: String,
    /// What `containerStatuses[].imageID` shows: `docker.io/library/nginx@sha256:…`, or `sha256:…`
    /// of the config for an image that was imported and came from no registry.
    pub image_id: String,
    /// Digest of the manifest (or index) that the reference names.
    pub digest: String,
    /// Digest of the image config.
    pub config_digest: String,
    /// All names of this image on the node (tags and digests), for `node.status.images`.
    pub names: Vec<String>,
    /// Bytes in the content store (compressed).
    pub size: u64,
    /// It stays however full the disk is: no registry may have it.
    pub is_pinned: bool,
}
