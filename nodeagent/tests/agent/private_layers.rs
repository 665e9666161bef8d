//! A manifest that names the digests of a private image gets nothing of it from the node's cache.
//! Needs root.

use nodeagent_runtime::RegistryAuth;
use oci_client::secrets::RegistryAuth as Login;

use crate::support::{IMAGE, Node, Registry, TestImage, busybox, digest};

#[tokio::test(flavor = "multi_thread")]
async fn only_a_pull_that_could_download_a_layer_gets_it_from_the_cache() {
    let (node, open, closed, private) = (
        Node::start(),
        Registry::start(false),
        Registry::start(true),
        busybox(),
    );
    node.ctr(&["images", "remove", "--sync", IMAGE])
        .expect("remove");
    let runtime = node.connect().await;
    let credentials = [RegistryAuth::Basic {
        username: "test".into(),
        password: "secret".into(),
    }];
    let pull = async |registry: &Registry, name: &str| {
        let pulled = runtime
            .pull_image(&format!("{}/{name}:1", registry.host), &credentials)
            .await;
        pulled.map_or_else(|error| error.to_string(), |_| "pulled".to_owned())
    };
    let expect = async |registry: &Registry, name: &str, expected: &str| {
        let outcome = pull(registry, name).await;
        assert!(outcome.contains(expected), "{name}: {outcome}");
    };
    for name in ["private:1", "sibling:1", "stranger:1"] {
        closed
            .push(
                name,
                &private,
                &Login::Basic("test".into(), "secret".into()),
            )
            .await;
    }
    expect(&closed, "private", "pulled").await;

    // The registry that sent the layer decides, and need not send it again.
    closed.spoil(&private.layer);
    expect(&closed, "sibling", "pulled").await;
    closed.unlink("stranger", &private.layer);
    expect(
        &closed,
        "stranger",
        &format!("while fetching {}", digest(&private.layer)),
    )
    .await;

    for blob in [&private.config, &private.layer] {
        let liar = Registry::start(false);
        liar.push("guessed:1", &private, &Login::Anonymous).await;
        liar.spoil(blob);
        expect(
            &liar,
            "guessed",
            &format!("{}: its content has another digest", digest(blob)),
        )
        .await;
    }

    // Its config has the diff ID that is the name of the private snapshot.
    open.push(
        "forged:1",
        &TestImage::new(vec![0; 1024], private.config.clone()),
        &Login::Anonymous,
    )
    .await;
    expect(&open, "forged", "wrong diff id").await;

    open.push("copy:1", &private, &Login::Anonymous).await;
    expect(&open, "copy", "pulled").await;
}
