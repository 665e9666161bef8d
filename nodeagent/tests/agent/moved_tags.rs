//! Images whose tags have moved on, on a real containerd. Needs what `runtime.rs` needs.

use crate::support::{IMAGE, Node};

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_image_that_is_kept_by_its_id_outlives_its_tag() {
    let node = Node::start();
    let runtime = node.connect().await;
    let imported = runtime
        .image(IMAGE)
        .await
        .expect("a response")
        .expect("the image");
    let other_id = format!("keelson.test/busybox@sha256:{}", "0".repeat(64));
    for id in [&imported.image_id, &other_id] {
        runtime.keep_image_by_id(IMAGE, id).await.expect("kept");
    }
    node.ctr(&["images", "remove", "--sync", IMAGE])
        .expect("removed");
    let found = runtime.image(&imported.image_id).await.expect("a response");
    assert_eq!(
        found.map(|image| image.config_digest),
        Some(imported.config_digest)
    );
    assert_eq!(runtime.image(&other_id).await.expect("a response"), None);
}
