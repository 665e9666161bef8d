//! Images without a registry: `keelson images load`, and the directory that is read before an agent starts.
//!
//! containerd's own `ctr` knows the archives' forms. The agent unpacks an image when it first sees it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::Subcommand;
use flate2::bufread::MultiGzDecoder;
use ruzstd::decoding::StreamingDecoder;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::layout::Layout;
use crate::output::say;
use crate::{files, machine};

/// The agent does not collect such an image as garbage: no registry would give it back.
const PINNED: &str = "io.cri-containerd.pinned=pinned";
const CONTAINERD: Duration = Duration::from_secs(60);
const LONGEST_INDEX: u64 = 4 << 20;

#[derive(Subcommand)]
pub enum Action {
    /// Import images on every node of this machine. Archives in /var/lib/keelson/images are loaded when a node starts
    Load {
        /// An archive of `docker save`, or an OCI layout: a directory or a tar, also compressed by gzip or zstd
        #[arg(value_name = "FILE", required = true)]
        archives: Vec<PathBuf>,
    },
    /// Remove a loaded image from every node of this machine
    Remove { name: String },
}

pub fn act(layout: &Layout, action: &Action) -> Result<()> {
    machine::need_root()?;
    for node in Cluster::demand(layout)?.node_names() {
        let socket = layout.containerd_socket(&node);
        if UnixStream::connect(&socket).is_err() {
            return Err(Error::new(format!("{node} does not run"))
                .hint(format!("type `keelson up`, which also loads the archives in {}", layout.images().display())));
        }
        match action {
            Action::Load { archives } => {
                for archive in archives {
                    let names = load(&socket, archive).map_err(|error| Error::file("load", archive, error))?;
                    say!("{node}: {}", names.join(", "));
                }
            }
            Action::Remove { name } => {
                let removed = ctr(&socket, &["remove", &whole_name(name)], None);
                let removed = removed.map_err(|error| Error::tried(format!("remove {name}"), error))?;
                say!("{node}: {}", if removed.is_empty() { "has no such image" } else { "removed" });
            }
        }
    }
    Ok(())
}

/// Loads those archives of the directory that the node has not had. One that fails keeps no node from starting.
pub fn load_directory(layout: &Layout, node: &str) {
    for name in files::names(&layout.images()) {
        let archive = layout.images().join(&name);
        // Among containerd's files, so that it goes when the images go.
        let note = layout.node_state(node).join("containerd/keelson-loaded").join(&name);
        let stamp = files::stamp(&if archive.is_dir() { archive.join("index.json") } else { archive.clone() });
        if files::text(&note).ok() == stamp {
            continue;
        }
        // containerd is started at the same time.
        let started = Instant::now();
        while UnixStream::connect(layout.containerd_socket(node)).is_err() && started.elapsed() < CONTAINERD {
            std::thread::sleep(Duration::from_millis(50));
        }
        let loaded =
            load(&layout.containerd_socket(node), &archive).map_err(|error| Error::file("load", &archive, error));
        match loaded.and_then(|_| files::write(&note, stamp.unwrap_or_default().as_bytes(), 0o644)) {
            Ok(()) => tracing::info!(node, archive = name, "loaded images"),
            Err(error) => tracing::error!(node, %error, "images are missing"),
        }
    }
}

/// Answers the names by which pods find the images.
fn load(socket: &Path, archive: &Path) -> io::Result<Vec<String>> {
    let names = names_in(archive)?;
    if names.is_empty() {
        return Err(io::Error::other("it names no image: save it by a name with a tag, such as example.org/web:1"));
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
    names.iter().map(pin).collect()
}

fn ctr(socket: &Path, words: &[&str], archive: Option<&Path>) -> io::Result<String> {
    let mut command = Command::new("ctr");
    command.arg("--address").arg(socket).args(["--timeout=1h", "--namespace=k8s.io", "images"]);
    command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child =
        command.spawn().map_err(|error| io::Error::other(format!("containerd's ctr does not run: {error}")))?;
    let input = child.stdin.take().expect("it is piped");
    let output = match archive {
        Some(archive) => feeding(archive, input, || child.wait_with_output()),
        None => child.wait_with_output(),
    }?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(io::Error::other(text(&output.stderr))) }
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
        match fed.join().unwrap_or_else(|_| Err(io::Error::other("it is damaged"))) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => seen,
        }
    })
}

fn write_tar(archive: &Path, output: &mut dyn Write) -> io::Result<()> {
    if archive.is_dir() {
        let mut builder = tar::Builder::new(output);
        builder.sparse(false);
        return builder.append_dir_all(".", archive).and_then(|()| builder.finish());
    }
    let mut input = BufReader::new(File::open(archive)?);
    loop {
        match *input.fill_buf()? {
            [0x1f, 0x8b, ..] => return io::copy(&mut MultiGzDecoder::new(input), output).map(drop),
            [0x28, 0xb5, 0x2f, 0xfd, ..] => {
                io::copy(&mut StreamingDecoder::new(&mut input).map_err(io::Error::other)?, output)?
            }
            // A frame of zstd that is to be skipped, with its length (RFC 8878, 3.1.2).
            [0x50..=0x5f, 0x2a, 0x4d, 0x18, a, b, c, d, ..] => {
                io::copy(&mut (&mut input).take(8 + u64::from(u32::from_le_bytes([a, b, c, d]))), &mut io::sink())?
            }
            _ => return io::copy(&mut input, output).map(drop),
        };
        // Empties the buffer, so that the next frame's beginning is seen whole.
        let place = io::Seek::stream_position(&mut input)?;
        io::Seek::seek(&mut input, io::SeekFrom::Start(place))?;
    }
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
            *index = serde_json::from_reader(BufReader::new(entry.take(LONGEST_INDEX)))?;
        }
        io::Result::Ok(names(&oci, &docker))
    };
    feeding(archive, writer, || {
        indexes().map_err(|_| io::Error::other("it is no whole tar of `docker save` or of an OCI layout"))
    })
}

fn names(oci: &Value, docker: &Value) -> Vec<String> {
    let Some(manifests) = oci["manifests"].as_array() else {
        let tags = docker.as_array().into_iter().flatten().filter_map(|image| image["RepoTags"].as_array());
        return tags.flatten().filter_map(Value::as_str).map(whole_name).collect();
    };
    let keys = ["io.containerd.image.name", "org.opencontainers.image.ref.name"];
    let names =
        manifests.iter().filter_map(|manifest| keys.iter().find_map(|key| manifest["annotations"][key].as_str()));
    // Without one of these it is a bare tag.
    names.filter(|name| name.contains(['/', ':', '@'])).map(str::to_owned).collect()
}

/// With the registry and the tag that a short name implies.
fn whole_name(name: &str) -> String {
    let (registry, path) = match name.split_once('/') {
        Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => (first, rest),
        _ => ("docker.io", name),
    };
    let library = if registry == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{registry}/{library}{path}{}", if path.contains(':') { "" } else { ":latest" })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn images_are_named_as_containerd_names_them() {
        let docker = json!([{ "RepoTags": ["web:1", "me/web", "host:5000/web"] }, { "RepoTags": null }]);
        assert_eq!(
            names(&Value::Null, &docker),
            ["docker.io/library/web:1", "docker.io/me/web:latest", "host:5000/web:latest"]
        );
        let named = |name| json!({ "annotations": { "org.opencontainers.image.ref.name": name } });
        assert_eq!(names(&json!({ "manifests": [named("1.0"), named("web:2"), {}] }), &docker), ["web:2"]);
    }
}
