//! Images that a power cut or a bad disk has damaged, on a real containerd. Needs what `runtime.rs`
//! needs.

use std::fs;
use std::path::{Path, PathBuf};

use keelson_wait::eventually;
use nodeagent_runtime::Runtime;

use crate::support::{
    IMAGE, Node, Registry, busybox, container_spec, digest, exited, log_text, run,
};

/// That file in every snapshot that has it.
fn unpacked(node: &Node, file: &str) -> Vec<PathBuf> {
    let snapshots =
        fs::read_dir(node.path("root/io.containerd.snapshotter.v1.overlayfs/snapshots"))
            .expect("snapshots");
    snapshots
        .flatten()
        .map(|snapshot| snapshot.path().join("fs").join(file))
        .filter(|path| path.exists())
        .collect()
}

fn blob(node: &Node, content: &[u8]) -> PathBuf {
    node.path("root/io.containerd.content.v1.content/blobs")
        .join(digest(content).replace(':', "/"))
}

fn empty(path: &Path) {
    fs::write(path, "").expect("emptied");
}

fn flip(path: &Path) {
    let mut content = fs::read(path).expect("read");
    let middle = content.len() / 2;
    content[middle] ^= 1;
    fs::write(path, content).expect("written");
}

/// The container stays, and with it its snapshot's parents.
async fn runs_whole(node: &Node, runtime: &Runtime, image: &str, pod: &str) {
    let sandbox = runtime
        .create_sandbox(&node.sandbox_spec(pod), Default::default())
        .await
        .expect("sandbox");
    let mut spec = container_spec("main", "cat /etc/group");
    spec.image = image.to_owned();
    let ended = exited(runtime, &run(runtime, &sandbox, &spec).await.id).await;
    eventually("its output", async || {
        log_text(&ended) == "root:x:0:\nweb:x:102:\n"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_layers_are_unpacked_again_while_containers_have_them() {
    let node = Node::start();
    // As an earlier release has left it: unpacked, and without a checksum.
    node.ctr(&[
        "images",
        "import",
        &node.path("image.tar").display().to_string(),
    ])
    .expect("import");
    unpacked(&node, "bin/busybox")
        .iter()
        .for_each(|file| empty(file));
    runs_whole(&node, &node.connect().await, IMAGE, "first").await;

    unpacked(&node, "etc/group")
        .iter()
        .for_each(|file| flip(file));
    unpacked(&node, "pause").iter().for_each(|file| empty(file));
    runs_whole(&node, &node.connect().await, IMAGE, "second").await;

    let before = unpacked(&node, "etc/group");
    runs_whole(&node, &node.connect().await, IMAGE, "third").await;
    assert!(
        unpacked(&node, "etc/group")
            .iter()
            .all(|file| before.contains(file)),
        "a whole image is left alone"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_blobs_are_pulled_again() {
    let (node, registry, image) = (Node::start(), Registry::start(false), busybox());
    registry
        .push(
            "busybox:1",
            &image,
            &oci_client::secrets::RegistryAuth::Anonymous,
        )
        .await;
    node.ctr(&["images", "remove", "--sync", IMAGE])
        .expect("remove");
    let reference = format!("{}/busybox:1", registry.host);
    let pulled = node
        .connect()
        .await
        .pull_image(&reference, &[])
        .await
        .expect("pull");
    let manifest = node
        .path("root/io.containerd.content.v1.content/blobs")
        .join(pulled.digest.replace(':', "/"));
    let remove: fn(&Path) = |path| fs::remove_file(path).expect("removed");
    let (layer, config) = (blob(&node, &image.layer), blob(&node, &image.config));
    let damages = [
        (&layer, flip as fn(&Path)),
        (&layer, remove),
        (&config, flip),
        (&manifest, empty),
        (&manifest, remove),
    ];
    for (number, (file, damage)) in damages.into_iter().enumerate() {
        damage(file);
        unpacked(&node, "etc/group")
            .iter()
            .for_each(|file| empty(file));
        let runtime = node.connect().await;
        // A pod that always pulls does not ask first.
        if number % 2 == 0 {
            assert_eq!(
                runtime.image(&reference).await.expect("looked for"),
                None,
                "{number}"
            );
        }
        runtime.pull_image(&reference, &[]).await.expect("pull");
        runs_whole(&node, &runtime, &reference, &format!("pod-{number}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_is_removed_and_imported_again_is_checked_again() {
    let node = Node::start();
    let runtime = node.connect().await;
    runs_whole(&node, &runtime, IMAGE, "first").await;
    unpacked(&node, "etc/group")
        .iter()
        .for_each(|file| empty(file));
    node.ctr(&["images", "remove", "--sync", IMAGE])
        .expect("remove");
    node.ctr(&[
        "images",
        "import",
        "--no-unpack",
        &node.path("image.tar").display().to_string(),
    ])
    .expect("import");
    runs_whole(&node, &runtime, IMAGE, "second").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn layers_that_vanish_under_a_running_agent_are_unpacked_again() {
    let node = Node::start();
    let runtime = node.connect().await;
    runs_whole(&node, &runtime, IMAGE, "first").await;
    for file in ["pause", "bin"]
        .iter()
        .flat_map(|file| unpacked(&node, file))
    {
        fs::remove_dir_all(file.ancestors().nth(2).expect("its snapshot")).expect("removed");
    }
    runtime
        .create_sandbox(&node.sandbox_spec("second"), Default::default())
        .await
        .expect_err("its layer is gone");
    runs_whole(&node, &runtime, IMAGE, "third").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_layer_with_only_the_checksum_of_an_earlier_release_is_compared_in_its_attributes_too() {
    let node = Node::start();
    runs_whole(&node, &node.connect().await, IMAGE, "first").await;
    let layer = digest(&busybox().layer);
    let forget = || {
        node.ctr(&["snapshots", "label", &layer, "keelson.dev/attributes="])
            .expect("unlabelled")
    };
    let labels = || node.ctr(&["snapshots", "info", &layer]).expect("described");

    forget();
    runs_whole(&node, &node.connect().await, IMAGE, "second").await;
    assert!(
        labels().contains("keelson.dev/attributes") && !labels().contains("damaged"),
        "{}",
        labels()
    );

    forget();
    fs::hard_link(&unpacked(&node, "etc/group")[0], node.path("link")).expect("linked");
    runs_whole(&node, &node.connect().await, IMAGE, "third").await;
    assert!(labels().contains("damaged"), "{}", labels());
}
