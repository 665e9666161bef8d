//! The list of the images that were loaded from archives. No registry has them, so they must
//! outlive containerd's database.
//!
//! At a reset, the blobs of each become an OCI layout, which is loaded like any other.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::plan::containerd;
use keelson_terminal::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

/// The largest manifest that an agent reads.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    pub name: String,
    pub media_type: String,
    pub digest: String,
}

fn list(layout: &Layout, node: &str) -> PathBuf {
    containerd::root(layout, node).join("keelson-loaded.json")
}

fn salvage_directory(layout: &Layout, node: &str) -> PathBuf {
    containerd::root(layout, node).join("keelson-salvage")
}

/// Outside containerd's directory. It exists from a reset that had no list until somebody has seen
/// to that.
fn loss_note(layout: &Layout, node: &str) -> PathBuf {
    layout.node_state(node).join("loaded-images-unknown")
}

fn salvage_of(layout: &Layout, node: &str, name: &str) -> PathBuf {
    salvage_directory(layout, node).join(hex::encode(Sha256::digest(name)))
}

/// `None` if the list is damaged, or an earlier release has kept none.
pub fn read(layout: &Layout, node: &str) -> Option<Vec<Image>> {
    files::json(&list(layout, node))
}

pub fn write(layout: &Layout, node: &str, images: &[Image]) -> Result<()> {
    files::write(
        &list(layout, node),
        &serde_json::to_vec(images).expect("texts are always JSON"),
        0o600,
    )
}

/// Returns the directory that the reset has to leave. May be repeated after a crash.
pub fn salvage(layout: &Layout, node: &str) -> Result<PathBuf> {
    let store = containerd::root(layout, node)
        .join(containerd::CONTENT)
        .join("blobs/sha256");
    let images = read(layout, node);
    if images.is_none() && !files::names(&store).is_empty() {
        files::write(&loss_note(layout, node), b"", 0o600)?;
    }
    for Image {
        name,
        media_type,
        digest,
    } in images.into_iter().flatten()
    {
        let directory = salvage_of(layout, node, &name);
        let blobs = directory.join("blobs/sha256");
        files::directory(&blobs, 0o700)?;
        let size = link_blobs(&digest, &store, &blobs);
        files::sync(&blobs)?;
        let annotations = json!({ "io.containerd.image.name": name });
        let manifest = json!({ "mediaType": media_type, "digest": digest, "size": size, "annotations": annotations });
        files::write(
            &directory.join("oci-layout"),
            br#"{"imageLayoutVersion":"1.0.0"}"#,
            0o600,
        )?;
        let index = json!({ "schemaVersion": 2, "manifests": [manifest] });
        files::write(
            &directory.join("index.json"),
            index.to_string().as_bytes(),
            0o600,
        )?;
    }
    Ok(salvage_directory(layout, node))
}

/// Links a blob and all that it refers to, and returns its size. What is missing shows when the
/// image is loaded or used.
fn link_blobs(top: &str, from: &Path, to: &Path) -> u64 {
    let file_name = |digest: &str| {
        digest
            .strip_prefix("sha256:")
            .filter(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .map(str::to_owned)
    };
    let size = |name: &str| to.join(name).metadata().map_or(0, |blob| blob.len());
    let (mut pending, mut seen) = (Vec::from_iter(file_name(top)), BTreeSet::new());
    while let Some(name) = pending.pop() {
        let linked = std::fs::hard_link(from.join(&name), to.join(&name));
        if linked.is_err_and(|error| error.kind() == std::io::ErrorKind::CrossesDevices) {
            // The blobs have a disk of their own.
            let _ = files::copy(&from.join(&name), &to.join(&name), 0o600);
        }
        if size(&name) > MAX_MANIFEST_BYTES || !seen.insert(name.clone()) {
            continue;
        }
        let document: Value =
            serde_json::from_slice(&std::fs::read(to.join(&name)).unwrap_or_default())
                .unwrap_or_default();
        let lists = ["manifests", "layers"]
            .into_iter()
            .filter_map(|list| document[list].as_array())
            .flatten();
        pending.extend(
            lists
                .chain([&document["config"]])
                .filter_map(|blob| file_name(blob["digest"].as_str()?)),
        );
    }
    file_name(top).map_or(0, |name| size(&name))
}

/// The layouts that wait to be loaded.
pub fn salvaged(layout: &Layout, node: &str) -> Vec<PathBuf> {
    files::entries(&salvage_directory(layout, node))
}

/// The image has been loaded, or is not wanted any more.
pub fn drop_salvage(layout: &Layout, node: &str, name: &str) -> Result<()> {
    files::remove(&salvage_of(layout, node, name))
}

/// Somebody has loaded images again.
pub fn drop_loss_note(layout: &Layout, node: &str) -> Result<()> {
    files::remove(&loss_note(layout, node))
}

/// For `keelson status`.
pub fn problems(layout: &Layout, node: &str) -> Vec<String> {
    let problem = |directory: &PathBuf| {
        let index: Value =
            serde_json::from_str(&files::text(&directory.join("index.json")).ok()?).ok()?;
        let name = index["manifests"][0]["annotations"]["io.containerd.image.name"].as_str()?;
        Some(format!(
            "{node} has not had the image {name} since its containerd was reset; type `keelson images load FILE`, or `keelson images \
             remove {name}`"
        ))
    };
    let note = loss_note(layout, node);
    let unknown = note.exists().then(|| {
        format!(
            "{node} has lost its loaded images: its containerd was reset, and their list was damaged too; type `keelson images load \
             FILE` for each, or delete {} if there were none",
            note.display()
        )
    });
    salvaged(layout, node)
        .iter()
        .filter_map(problem)
        .chain(unknown)
        .collect()
}

#[cfg(test)]
mod tests {
    use keelson_machine::testing::in_a_namespace;

    use super::*;

    #[test]
    fn blobs_are_salvaged_from_a_disk_of_their_own() {
        in_a_namespace(|layout, shell| {
            let content = containerd::root(layout, "n")
                .join(containerd::CONTENT)
                .display()
                .to_string();
            shell(&format!(
                "mkdir -p {content}; mount -t tmpfs none {content}; cd {content}; mkdir -p blobs/sha256; echo {{}} >blobs/sha256/00"
            ));
            let image = Image {
                name: "a".to_owned(),
                media_type: String::new(),
                digest: "sha256:00".to_owned(),
            };
            write(layout, "n", &[image])
                .and_then(|()| salvage(layout, "n"))
                .expect("salvaged");
            assert!(
                salvage_of(layout, "n", "a")
                    .join("blobs/sha256/00")
                    .exists()
            );
        });
    }

    #[test]
    fn a_reset_without_the_list_is_reported_until_images_are_loaded() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let layout = Layout::new(root.path());
        salvage(&layout, "n")?;
        assert_eq!(problems(&layout, "n"), [""; 0], "it never had an image");

        let blob =
            containerd::root(&layout, "n").join("io.containerd.content.v1.content/blobs/sha256/00");
        files::write(&blob, b"", 0o600)?;
        write(&layout, "n", &[])?;
        salvage(&layout, "n")?;
        assert_eq!(
            problems(&layout, "n"),
            [""; 0],
            "all its images were pulled"
        );

        std::fs::write(list(&layout, "n"), "[").expect("it is there");
        salvage(&layout, "n")?;
        assert!(
            problems(&layout, "n")
                .concat()
                .contains("keelson images load")
        );
        drop_loss_note(&layout, "n")?;
        assert_eq!(problems(&layout, "n"), [""; 0]);
        Ok(())
    }
}
