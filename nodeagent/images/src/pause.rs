//! The pause image: made here from the helper that was built with the agent, imported, never
//! pulled.

use std::sync::Arc;

use containerd_client::types::Descriptor as Target;
use nodeagent_containerd::Error;
use nodeagent_containerd::content::{Blob, Labels};
use nodeagent_host::helpers;
use serde_json::json;
use sha2::Digest;

use super::documents::{MANIFEST_TYPES, Manifest};
use super::pull::references;
use super::store::{Images, PAUSE, Unpacked};
use crate::Image;

struct Document {
    digest: String,
    data: Vec<u8>,
}

impl Document {
    fn new(data: Vec<u8>) -> Self {
        Document {
            digest: format!("sha256:{}", hex::encode(sha2::Sha256::digest(&data))),
            data,
        }
    }
}

impl Images {
    pub async fn pause(&self) -> Result<(Image, Arc<Unpacked>), Error> {
        if let Some(found) = self.find(PAUSE).await? {
            return Ok(found);
        }
        self.import_pause().await?;
        self.find(PAUSE)
            .await?
            .ok_or_else(|| Error::ImageNotPresent(PAUSE.into()))
    }

    /// Nothing to do where this very image is there.
    #[keelson_process::boxed]
    pub async fn import_pause(&self) -> Result<(), Error> {
        let layer = Document::new(layer().map_err(Error::io("packing", "pause"))?);
        let architecture = if cfg!(target_arch = "aarch64") {
            "arm64"
        } else {
            "amd64"
        };
        let config = Document::new(
            json!({
                "architecture": architecture, "os": "linux",
                "config": { "Entrypoint": ["/pause"], "User": "65535:65535", "WorkingDir": "/" },
                "rootfs": { "type": "layers", "diff_ids": [layer.digest] },
            })
            .to_string()
            .into_bytes(),
        );
        let manifest = Document::new(
            json!({
                "schemaVersion": 2, "mediaType": MANIFEST_TYPES[0],
                "config": {
                    "mediaType": "application/vnd.oci.image.config.v1+json",
                    "digest": config.digest, "size": config.data.len(),
                },
                "layers": [{
                    "mediaType": "application/vnd.oci.image.layer.v1.tar",
                    "digest": layer.digest, "size": layer.data.len(),
                }],
            })
            .to_string()
            .into_bytes(),
        );

        if let Some(record) = self.record(PAUSE).await?
            && record
                .target
                .as_ref()
                .is_some_and(|target| target.digest == manifest.digest)
            && self.understand(&record, PAUSE).await?.is_some()
        {
            return Ok(());
        }
        let labels = references(&Manifest::parse(&manifest.digest, &manifest.data)?);
        let target = Target {
            media_type: MANIFEST_TYPES[0].to_string(),
            digest: manifest.digest.clone(),
            size: manifest.data.len() as i64,
            annotations: Default::default(),
        };
        let lease = self.containerd.lease("pause").await?;
        let outcome = async {
            for (document, labels) in [
                (layer, Labels::new()),
                (config, Labels::new()),
                (manifest, labels),
            ] {
                let blob = Blob {
                    digest: &document.digest,
                    size: document.data.len() as i64,
                    labels,
                };
                self.containerd
                    .write_blob(blob, document.data, &lease)
                    .await?;
            }
            self.containerd.sync_blobs().await?;
            self.set_record(PAUSE, &target, Labels::new()).await?;
            self.find(PAUSE)
                .await?
                .ok_or_else(|| Error::ImageNotPresent(PAUSE.into()))
        }
        .await;
        self.containerd.release(lease).await;
        outcome.map(|_| ())
    }
}

/// The same bytes each time, so that the digest says whether the binary is the same.
fn layer() -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(helpers::PAUSE.len() as u64);
    header.set_mode(0o755);
    archive.append_data(&mut header, "pause", helpers::PAUSE)?;
    archive.into_inner()
}
