//! Copies the old containerd's images into Keelson's while the old cluster still serves. An image
//! that is left out gets pulled, which may fail, so one that is in use counts as a loss.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use keelson_formats::quantity::Quantity;
use keelson_machine::cluster::{Cluster, Layout};
use keelson_machine::plan::containerd;
use keelson_machine::{files, host, plan, processes};
use keelson_terminal::{Error, Result, output, retry};

use super::directories::{Reserve, sync_disk};
use super::old::run;
use super::report::Report;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);
/// Neither the kubelet nor the agent collects an image with this label.
const PINNED: &str = "io.cri-containerd.pinned=pinned";

/// The name of the loss of images that are in use.
pub const LOSS: &str = "images";
/// An estimate of what an image takes with its unpacked layers, in times its packed size.
const UNPACKED: u64 = 4;

/// How the names begin that no pod will ask for: the IDs under which the CRI also lists each image,
/// and the old control plane's.
const NOT_COPIED: [&str; 5] = [
    "sha256:",
    "registry.k8s.io/kube-apiserver",
    "registry.k8s.io/kube-controller-manager",
    "registry.k8s.io/kube-proxy",
    "registry.k8s.io/kube-scheduler",
];

/// An image of the old containerd under all of its names.
#[derive(Debug, Default, PartialEq)]
struct Image {
    names: Vec<String>,
    is_pinned: bool,
    is_used: bool,
    /// The packed size in bytes.
    size: u64,
}

impl Image {
    /// Returns about how many bytes the copy takes. Only an image in use is unpacked.
    fn room(&self) -> u64 {
        self.size * if self.is_used { UNPACKED } else { 1 }
    }
}

/// An image that was not copied.
pub struct Failure {
    pub is_used: bool,
    pub text: String,
}

fn ctr_arguments(socket: &Path, words: &[&str]) -> Vec<String> {
    let common = [
        format!("--address={}", socket.display()),
        "--namespace=k8s.io".to_owned(),
        "--timeout=1h".to_owned(),
    ];
    common
        .into_iter()
        .chain(words.iter().map(|word| (*word).to_owned()))
        .collect()
}

fn ctr(socket: &Path, words: &[&str]) -> Result<String> {
    run("ctr", ctr_arguments(socket, words), None)
}

/// Reads the tables of `ctr images list` and `ctr containers list`. The images in use come first,
/// in case the room runs out.
fn parse(images: &str, containers: &str) -> Vec<Image> {
    let used: HashSet<&str> = containers
        .lines()
        .filter_map(|line| line.split_whitespace().nth(1))
        .collect();
    let mut by_digest: BTreeMap<&str, Image> = BTreeMap::new();
    for line in images.lines().skip(1) {
        let [name, _, digest, number, unit, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
        else {
            continue;
        };
        let image = by_digest.entry(digest).or_default();
        // The column reads `1.5 MiB`, or `SIZE/WHOLE` for an image that lacks layers.
        let unit = unit.split('B').next().unwrap_or_default();
        let size = format!("{number}{unit}").parse::<Quantity>();
        image.size = size.map_or(0, |size| size.value().unsigned_abs());
        image.is_used |= used.contains(name);
        image.is_pinned |= line.contains(PINNED);
        image.names.extend(
            (!NOT_COPIED.iter().any(|start| name.starts_with(start))).then(|| name.to_owned()),
        );
    }
    let mut all = Vec::from_iter(
        by_digest
            .into_values()
            .filter(|image| !image.names.is_empty()),
    );
    all.sort_by_key(|image| !image.is_used);
    all
}

fn list(socket: &Path) -> Result<Vec<Image>> {
    let images = ctr(socket, &["images", "list"])?;
    Ok(parse(&images, &ctr(socket, &["containers", "list"])?))
}

/// Reports whether the images can be copied.
pub fn check(layout: &Layout, from: &Path, reserve: Reserve, report: &mut Report) -> Result<()> {
    let images = match list(from) {
        Ok(images) => images,
        Err(error) => {
            let error = error.without_hint();
            report.lose(LOSS, format!("All images are pulled again, because the old containerd does not respond: {error}."));
            return Ok(());
        }
    };
    let sum = |only_used: bool| {
        let counted = images.iter().filter(|image| image.is_used || !only_used);
        counted.map(Image::room).sum::<u64>()
    };
    let room = reserve.room(&layout.state())?;
    if sum(true) > room {
        let (needed, room) = (output::size(sum(true)), output::size(room));
        report.lose(LOSS, format!("The images in use need about {needed}, and the disk has {room} until pods are evicted. Make room."));
    } else if sum(false) > room {
        report
            .kept
            .push("The images in use. The disk lacks room for all others".to_owned());
    } else {
        report.kept.push("This machine's images".to_owned());
    }
    Ok(())
}

/// Returns the images that could not be copied. `cluster` need not be stored yet.
pub async fn copy_all(
    layout: &Layout,
    cluster: &Cluster,
    from: &Path,
    reserve: Reserve,
) -> Result<Vec<Failure>> {
    let images = match list(from) {
        Ok(images) => images,
        Err(error) => {
            let text = format!("all images: {error}");
            return Ok(vec![Failure {
                is_used: true,
                text,
            }]);
        }
    };
    let node = cluster.machine_name();
    let (to, root) = (
        layout.containerd_socket(&node),
        containerd::root(layout, &node),
    );
    let planned = plan::processes(cluster, layout, &host::facts());
    let daemon = plan::named(&planned, "containerd")?[0];
    containerd::write_configuration(layout, &node)?;
    processes::end_process(layout, daemon).await;
    processes::Child::start(layout, daemon, 0, None)?;
    let started = retry(START_TIMEOUT, POLL, async || {
        tokio::net::UnixStream::connect(&to).await
    })
    .await;
    let copy_one = |image: &Image| {
        let copied = reserve
            .room(&root)
            .and_then(|room| match image.room() <= room {
                true => copy(image, from, &to),
                false => Err(Error::new("the disk has no room")),
            });
        copied.err().map(|error| Failure {
            is_used: image.is_used,
            text: format!("{}: {error}", image.names[0]),
        })
    };
    let failures = started.map(|_| images.iter().filter_map(copy_one).collect());
    processes::end_process(layout, daemon).await;
    files::remove(&layout.process_record(&daemon.name))?;
    sync_disk(&layout.node_state(&node))?;
    failures.map_err(|error| {
        Error::tried("start containerd", error)
            .hint(format!("check {}", layout.log(&daemon.name).display()))
    })
}

fn copy(image: &Image, from: &Path, to: &Path) -> Result<()> {
    let failed = |error| Error::tried("run ctr", error);
    // ctr 2 otherwise streams through containerd's transfer service, and can then succeed with an
    // archive that lacks its end.
    let local = ctr(from, &["images", "export", "--help"])?
        .contains("--local")
        .then_some("--local");
    let mut export = Command::new("ctr");
    export
        .args(ctr_arguments(from, &["images", "export"]))
        .args(local)
        .arg("-")
        .args(&image.names);
    let mut export = export
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let imported = Command::new("ctr")
        .args(ctr_arguments(to, &["images", "import"]))
        .args(local)
        // To unpack now what pods use shortens the time without service.
        .args((!image.is_used).then_some("--no-unpack"))
        .arg("-")
        .stdin(export.stdout.take().expect("it is piped"))
        .output();
    for output in [export.wait_with_output(), imported] {
        let output = output.map_err(failed)?;
        if !output.status.success() {
            return Err(Error::new(String::from_utf8_lossy(&output.stderr).trim()));
        }
    }
    let mut pinned = image.names.iter().filter(|_| image.is_pinned);
    pinned.try_for_each(|name| ctr(to, &["images", "label", name, PINNED]).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_has_all_of_its_names_but_its_id() {
        let images = format!(
            "REF TYPE DIGEST SIZE\na:1 t sha256:1 1 MiB {PINNED}\nb:1 t sha256:2 1 MiB -\nb@sha256:2 t sha256:2 1 MiB -\n\
             sha256:9 t sha256:2 1 MiB -\nsha256:8 t sha256:3 1 MiB -\n"
        );
        let image = |names: &str, is_pinned, is_used| Image {
            names: names.split(' ').map(str::to_owned).collect(),
            is_pinned,
            is_used,
            size: 1 << 20,
        };
        let expected = [
            image("b:1 b@sha256:2", false, true),
            image("a:1", true, false),
        ];
        assert_eq!(
            parse(&images, "CONTAINER IMAGE RUNTIME\nc sha256:9 runc\n"),
            expected
        );
    }
}
