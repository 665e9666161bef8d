//! Images without a registry: `keelson images load`, and the directory that is read before an agent
//! starts.
//!
//! containerd's own `ctr` knows the archives' forms. The agent unpacks an image when a pod first
//! needs it.

use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_machine::plan::containerd;
use keelson_pushed_images::archive::write_tar;
pub use keelson_pushed_images::whole_name;
use keelson_terminal::{Error, Result};
use serde_json::Value;

use super::loaded_images;

/// The agent does not collect such an image as garbage: no registry would give it back.
const PINNED: &str = "io.cri-containerd.pinned=pinned";
const CONTAINERD: Duration = Duration::from_secs(60);
const MAX_INDEX_LENGTH: u64 = 4 << 20;

/// Loads what a reset has salvaged, and those archives of the directory that the node has not had.
/// One that fails keeps no node from starting.
pub fn load_directory(layout: &Layout, node: &str) {
    // containerd is started at the same time.
    let started = Instant::now();
    let wait_for_containerd = || {
        while UnixStream::connect(layout.containerd_socket(node)).is_err()
            && started.elapsed() < CONTAINERD
        {
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    for salvaged in loaded_images::salvaged(layout, node) {
        wait_for_containerd();
        if let Err(error) = load_durably(layout, node, &salvaged) {
            tracing::error!(node, %error, "a loaded image is lost");
        }
    }
    if loaded_images::read(layout, node).is_none() {
        wait_for_containerd();
        if let Err(error) = note_loaded(layout, node) {
            tracing::warn!(node, %error, "loaded images would not outlive a reset of containerd");
        }
    }
    for name in files::names(&layout.images()) {
        let archive = layout.images().join(&name);
        // Among containerd's files, so that it goes when the images go.
        let note = containerd::root(layout, node)
            .join("keelson-loaded")
            .join(&name);
        let stamp = files::stamp(&if archive.is_dir() {
            archive.join("index.json")
        } else {
            archive.clone()
        });
        if files::text(&note).ok() == stamp {
            continue;
        }
        wait_for_containerd();
        let loaded = load_durably(layout, node, &archive);
        match loaded.and_then(|_| files::write(&note, stamp.unwrap_or_default().as_bytes(), 0o644))
        {
            Ok(()) => tracing::info!(node, archive = name, "loaded images"),
            Err(error) => tracing::error!(node, %error, "images are missing"),
        }
    }
}

/// containerd syncs neither the names of blobs nor their directory.
pub fn load_durably(layout: &Layout, node: &str, archive: &Path) -> Result<Vec<String>> {
    let root = containerd::root(layout, node);
    let names = load(&layout.containerd_socket(node), archive)
        .map_err(|error| Error::file("load", archive, error))?;
    let blobs = root.join("io.containerd.content.v1.content/blobs/sha256");
    blobs
        .ancestors()
        .take_while(|directory| directory.starts_with(&root))
        .try_for_each(files::sync)?;
    note_loaded(layout, node)?;
    names
        .iter()
        .try_for_each(|name| loaded_images::drop_salvage(layout, node, name))?;
    Ok(names)
}

pub fn note_loaded(layout: &Layout, node: &str) -> Result<()> {
    let pinned = list(
        &layout.containerd_socket(node),
        &[r#"labels."io.cri-containerd.pinned""#],
    );
    loaded_images::write(
        layout,
        node,
        &pinned.map_err(|error| Error::tried("list the loaded images", error))?,
    )
}

fn list(socket: &Path, filters: &[&str]) -> io::Result<Vec<loaded_images::Image>> {
    let image = |line: &str| {
        let mut columns = line.split_whitespace().map(str::to_owned);
        Some(loaded_images::Image {
            name: columns.next()?,
            media_type: columns.next()?,
            digest: columns.next()?,
        })
    };
    Ok(ctr(socket, &[&["list"], filters].concat(), None)?
        .lines()
        .skip(1)
        .filter_map(image)
        .collect())
}

/// Returns whether the node had it.
pub fn remove(socket: &Path, name: &str) -> io::Result<bool> {
    let all = list(socket, &[])?;
    let digest = all
        .iter()
        .find(|image| image.name == name)
        .map(|image| &image.digest);
    let same = all
        .iter()
        .filter(|image| Some(&image.digest) == digest)
        .map(|image| image.name.as_str());
    let names = names_to_remove(name, &same.collect::<Vec<_>>());
    if !names.is_empty() {
        ctr(
            socket,
            &[&["remove", "--sync"], names.as_slice()].concat(),
            None,
        )?;
    }
    Ok(!names.is_empty())
}

/// Returns which of an image's names to remove along with `name`. A pull also names the image by
/// its digest, which would keep the image after its last tag is gone. Removing a digest removes all
/// names.
fn names_to_remove<'a>(name: &str, all: &[&'a str]) -> Vec<&'a str> {
    let is_another_tag = |other: &&str| *other != name && !other.contains('@');
    let is_kept = !name.contains('@') && all.iter().any(is_another_tag);
    all.iter()
        .copied()
        .filter(|other| *other == name || !is_kept)
        .collect()
}

/// Returns the names by which pods find the images.
fn load(socket: &Path, archive: &Path) -> io::Result<Vec<String>> {
    let names = names_in(archive)?;
    if names.is_empty() {
        return Err(io::Error::other(
            "it names no image: save it by a name with a tag, such as example.org/web:1",
        ));
    }
    ctr(socket, &["import", "--no-unpack", "-"], Some(archive))?;
    let pin = |name: &String| {
        let whole = whole_name(name);
        if whole != *name {
            ctr(socket, &["tag", "--force", name, &whole], None)?;
            ctr(socket, &["remove", name], None)?;
        }
        ctr(socket, &["label", &whole, PINNED], None).map(|_| whole)
    };
    let mut loaded = names.iter().map(pin).collect::<io::Result<Vec<_>>>()?;
    // Podman calls `app:1` `localhost/app:1`.
    for name in loaded.clone() {
        if let Some(typed) =
            keelson_pushed_images::typed_name(&name).filter(|typed| !loaded.contains(typed))
        {
            ctr(socket, &["tag", "--force", &name, &typed], None)?;
            loaded.push(pin(&typed)?);
        }
    }
    Ok(loaded)
}

fn ctr(socket: &Path, words: &[&str], archive: Option<&Path>) -> io::Result<String> {
    let mut command = Command::new("ctr");
    command
        .arg("--address")
        .arg(socket)
        .args(["--timeout=1h", "--namespace=k8s.io", "images"]);
    command
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .map_err(|error| io::Error::other(format!("containerd's ctr does not run: {error}")))?;
    let input = child.stdin.take().expect("it is piped");
    let output = match archive {
        Some(archive) => feeding(archive, input, || child.wait_with_output()),
        None => child.wait_with_output(),
    }?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        Ok(text(&output.stdout))
    } else {
        Err(io::Error::other(text(&output.stderr)))
    }
}

/// Writes an archive as a plain tar into a pipe, while `read` sees to the other end.
fn feeding<Seen>(
    archive: &Path,
    mut pipe: impl Write + Send,
    read: impl FnOnce() -> io::Result<Seen>,
) -> io::Result<Seen> {
    std::thread::scope(|scope| {
        let fed = scope.spawn(move || write_tar(archive, &mut pipe));
        let seen = read();
        match fed
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("it is damaged")))
        {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => seen,
        }
    })
}

/// As containerd will name the images; `ctr` does not tell.
fn names_in(archive: &Path) -> io::Result<Vec<String>> {
    let (reader, writer) = io::pipe()?;
    let indexes = move || {
        let (mut oci, mut docker) = (Value::Null, Value::Null);
        for entry in tar::Archive::new(reader).entries()? {
            let entry = entry?;
            let index = match entry.path()?.to_string_lossy().trim_start_matches("./") {
                "index.json" => &mut oci,
                "manifest.json" => &mut docker,
                _ => continue,
            };
            *index = serde_json::from_reader(BufReader::new(entry.take(MAX_INDEX_LENGTH)))?;
        }
        io::Result::Ok(names(&oci, &docker))
    };
    feeding(archive, writer, || {
        indexes().map_err(|_| {
            io::Error::other("it is no whole tar of `docker save` or of an OCI layout")
        })
    })
}

fn names(oci: &Value, docker: &Value) -> Vec<String> {
    let Some(manifests) = oci["manifests"].as_array() else {
        let tags = docker
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|image| image["RepoTags"].as_array());
        return tags
            .flatten()
            .filter_map(Value::as_str)
            .map(whole_name)
            .collect();
    };
    let keys = [
        "io.containerd.image.name",
        "org.opencontainers.image.ref.name",
    ];
    let names = manifests.iter().filter_map(|manifest| {
        keys.iter()
            .find_map(|key| manifest["annotations"][key].as_str())
    });
    // Without one of these it is a bare tag.
    names
        .filter(|name| name.contains(['/', ':', '@']))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_last_tag_takes_the_name_by_digest_with_it() {
        assert_eq!(
            names_to_remove("a:1", &["a:1", "a@sha256:0"]),
            ["a:1", "a@sha256:0"]
        );
        assert_eq!(
            names_to_remove("a:1", &["a:1", "a:2", "a@sha256:0"]),
            ["a:1"]
        );
        assert_eq!(
            names_to_remove("a@sha256:0", &["a:1", "a@sha256:0"]),
            ["a:1", "a@sha256:0"]
        );
    }

    #[test]
    fn images_are_named_as_containerd_names_them() {
        let docker =
            json!([{ "RepoTags": ["web:1", "me/web", "host:5000/web"] }, { "RepoTags": null }]);
        assert_eq!(
            names(&Value::Null, &docker),
            [
                "docker.io/library/web:1",
                "docker.io/me/web:latest",
                "host:5000/web:latest"
            ]
        );
        let named = |name| json!({ "annotations": { "org.opencontainers.image.ref.name": name } });
        assert_eq!(
            names(
                &json!({ "manifests": [named("1.0"), named("web:2"), {}] }),
                &docker
            ),
            ["web:2"]
        );
    }
}
