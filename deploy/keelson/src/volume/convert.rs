//! `keelson volume convert`.

use clap::Args;
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_cli::volumes;
use keelson_client::Client;
use keelson_client::local_volumes::{annotate, image_mode, node_of};
use keelson_client::storage::{self, class_of_claim, class_of_volume};
use keelson_formats::terminal::quoted;
use keelson_machine::cluster::Layout;
use keelson_machine::requests::{TIMEOUT, as_admin, retried};
use keelson_terminal::output::size;
use keelson_terminal::{Error, Result, in_time, say};
use keelson_volumes::Activity;
use keelson_volumes::image::{Action, OPERATION, Operation};
use keelson_volumes::storage::kept::KEEP_DELETED;
use keelson_volumes::storage::sized;
use keelson_volumes::storage::sized::{Mode, OPERATION_FAILURE, Shape};
use serde_json::json;

use super::claims::{Bound, ClaimName};
use super::operation;

#[derive(Args)]
pub struct Options {
    #[command(flatten)]
    claim: ClaimName,
    /// The new StorageClass, which has the provisioner keelson.dev/sized
    #[arg(long, default_value = sized::CLASS)]
    class: String,
    /// Also evict pods that no controller would replace
    #[arg(long)]
    force: bool,
    /// Give up a conversion that is under way
    #[arg(long, conflicts_with_all = ["class", "force"])]
    cancel: bool,
}

pub async fn command(layout: &Layout, client: &Client, options: &Options) -> Result<()> {
    let key = options.claim.key();
    let bound = Bound::read(client, &key).await?;
    if options.cancel {
        return cancel(client, &bound).await;
    }
    if image_mode(&bound.volume).is_some() {
        say!(
            "{key} is a sized volume already, of the class {}.",
            class_of_volume(&bound.volume)
        );
        return Ok(());
    }
    if !matches!(operation::under_way(&bound), Some(Action::Convert { class, .. }) if class == options.class)
    {
        request(layout, client, &bound, options).await?;
    }
    say!("Converting {key}.");
    let has_ended = |now: &Bound| {
        image_mode(&now.volume).is_none()
            || class_of_claim(&now.claim) == Some(class_of_volume(&now.volume))
    };
    let ended = operation::follow(client, &key, has_ended).await?;
    if image_mode(&ended.volume).is_none() {
        let failure = ended
            .claim_annotation(OPERATION_FAILURE)
            .unwrap_or("the conversion was cancelled");
        return Err(Error::tried(format!("convert {key}"), failure)
            .hint("its directory is as it was; remove the cause and try again"));
    }
    say!(
        "Converted {key}. Set `storageClassName: {}` in its manifest too, or the next apply may be rejected.",
        options.class
    );
    Ok(())
}

async fn request(layout: &Layout, client: &Client, bound: &Bound, options: &Options) -> Result<()> {
    let (key, name) = (
        &bound.key,
        bound.volume.metadata.name.as_deref().unwrap_or_default(),
    );
    let node = node_of(&bound.volume).ok_or_else(|| {
        Error::new(format!(
            "{key} is not a directory of the built-in provisioner"
        ))
    })?;
    require_class(client, &options.class).await?;
    operation::check(client, bound, Activity::Convert, options.force).await?;
    let capacity =
        Mode::Filesystem.capacity_for(storage::request(&bound.claim).value().max(0).unsigned_abs());
    if let Some(used) = used_bytes(layout, node, name)
        .await
        .filter(|used| *used > capacity)
    {
        return Err(Error::new(format!(
            "{key} has {} of data, and would hold only {}",
            size(used),
            size(capacity)
        ))
        .hint("raise the claim's spec.resources.requests.storage first"));
    }
    let remedy = "remove the cause, or first take it elsewhere with `keelson volume move`";
    keelson_machine::volume_room::require(
        client,
        node,
        name,
        Shape {
            mode: Mode::Filesystem,
            capacity,
        },
        remedy,
    )
    .await?;
    if bound.claim_annotation(OPERATION_FAILURE).is_some() {
        operation::annotate_claim(client, bound, json!({OPERATION_FAILURE: null})).await?;
    }
    let action = Action::Convert {
        class: options.class.clone(),
        capacity,
    };
    let operation = Operation {
        id: format!("{:016x}", rand::random::<u64>()),
        action,
    };
    // The write is conditional, so it fails if a move has been requested since the check.
    in_time(
        "request the conversion",
        TIMEOUT,
        annotate(client, &bound.volume, json!({OPERATION: operation})),
    )
    .await
    .map(drop)
}

async fn require_class(client: &Client, name: &str) -> Result<()> {
    let classes = client.all::<StorageClass>();
    match retried("read the StorageClass", async || classes.find(name).await).await? {
        Some(class) if class.provisioner == sized::PROVISIONER => Ok(()),
        Some(class) => Err(Error::new(format!(
            "the StorageClass {name} has the provisioner {}",
            class.provisioner
        ))
        .hint(format!(
            "with --class, name one that has {}",
            sized::PROVISIONER
        ))),
        None => {
            let class = json!({
                "apiVersion": "storage.k8s.io/v1",
                "kind": "StorageClass",
                "metadata": {"name": name, "annotations": {KEEP_DELETED: "24h"}},
                "provisioner": sized::PROVISIONER,
                "volumeBindingMode": "WaitForFirstConsumer",
                "allowVolumeExpansion": true,
            });
            Err(
                Error::new(format!("the cluster has no StorageClass {name}")).hint(format!(
                    "create it: echo {} | kubectl create -f -",
                    quoted(class.to_string())
                )),
            )
        }
    }
}

/// Returns the volume's size by its node's last measurement, if there is one. Checking it spares
/// the pods a stop for a copy that cannot succeed.
async fn used_bytes(layout: &Layout, node: &str, volume: &str) -> Option<u64> {
    volumes::used_bytes(&as_admin(layout).await.ok()?, node)
        .await
        .remove(volume)
}

async fn cancel(client: &Client, bound: &Bound) -> Result<()> {
    if !matches!(operation::under_way(bound), Some(Action::Convert { .. })) {
        return Err(Error::new("the volume is not being converted"));
    }
    in_time(
        "cancel the conversion",
        TIMEOUT,
        annotate(client, &bound.volume, json!({OPERATION: null})),
    )
    .await?;
    say!("The conversion is given up, and the volume stays a directory.");
    Ok(())
}
