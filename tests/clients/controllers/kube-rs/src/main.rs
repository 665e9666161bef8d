//! The controller of boats, by kube-rs: each boat owns a ConfigMap with its color, and says so in
//! its status.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::runtime::finalizer::{self, Event};
use kube::runtime::{Controller, controller::Action, watcher};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;

struct Yard {
    kind: ApiResource,
    boats: Api<DynamicObject>,
    maps: Api<ConfigMap>,
}

async fn paint(boat: &DynamicObject, yard: &Yard) -> kube::Result<()> {
    let (name, color) = (
        boat.name_any(),
        json!({"color": boat.data["spec"]["color"]}),
    );
    let manager = PatchParams::apply("boats").force();
    let metadata =
        json!({"name": name, "ownerReferences": [boat.controller_owner_ref(&yard.kind)]});
    let child =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": color});
    yard.maps
        .patch(&name, &manager, &Patch::Apply(child))
        .await?;
    let status = json!({"apiVersion": yard.kind.api_version, "kind": "Boat", "status": color});
    yard.boats
        .patch_status(&name, &manager, &Patch::Apply(status))
        .await
        .map(drop)
}

async fn reconcile(
    boat: Arc<DynamicObject>,
    yard: Arc<Yard>,
) -> Result<Action, finalizer::Error<kube::Error>> {
    let yard = &*yard;
    let act = |event: Event<DynamicObject>| async move {
        match event {
            Event::Apply(boat) => paint(&boat, yard).await?,
            Event::Cleanup(boat) => println!("scrapped {}", boat.name_any()),
        }
        Ok::<_, kube::Error>(Action::await_change())
    };
    finalizer::finalizer(&yard.boats, "example.com/scrap", boat, act).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> kube::Result<()> {
    let client = Client::try_default().await?;
    let (kind, _) = kube::discovery::pinned_kind(
        &client,
        &GroupVersionKind::gvk("kubers.example.com", "v1", "Boat"),
    )
    .await?;
    let (boats, maps) = (
        Api::default_namespaced_with(client.clone(), &kind),
        Api::default_namespaced(client),
    );
    let yard = Arc::new(Yard { kind, boats, maps });
    Controller::new_with(
        yard.boats.clone(),
        watcher::Config::default().streaming_lists(),
        yard.kind.clone(),
    )
    .owns(yard.maps.clone(), watcher::Config::default())
    .run(
        reconcile,
        |_, _, _| Action::requeue(Duration::from_secs(1)),
        yard,
    )
    .for_each(|outcome| async move { println!("{outcome:?}") })
    .await;
    Ok(())
}
