//! Claiming: an owner finds its own, adopts what fits and lets go of what no longer does.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use keelson_client::informer::{Informer, index};
use keelson_client::{Client, Object, Patch};

use crate::framework::Error;
use crate::framework::informers::ORPHANS;
use crate::objects::meta;
use crate::objects::ownership::{self, Claim, Claimant, adopt_patch, release_patch};

/// The objects that `owner` controls, after adopting and releasing by its selector. Of the objects
/// that nobody controls only those that are `adoptable` are taken. The informer has the indexes of
/// [`crate::framework::informers::claimable`].
pub async fn claim<O: Object, K: Object>(
    client: &Client,
    objects: &Informer<K>,
    owner: &O,
    selector: &LabelSelector,
    adoptable: impl Fn(&K) -> bool,
) -> Result<Vec<Arc<K>>, Error> {
    let claimant = Claimant {
        meta: owner.metadata(),
        api_version: O::API_VERSION,
        kind: O::KIND,
        selector,
    };
    let namespace = meta::namespace(owner.metadata());
    let snapshot = objects.store();
    let owned = snapshot.by_index(index::OWNER, meta::uid(owner.metadata()));
    let free = snapshot.by_index(ORPHANS, namespace);
    let api = client.namespaced::<K>(namespace);
    let mut claimed = Vec::new();
    let mut may_adopt = None;
    for object in owned.chain(free) {
        let metadata = object.metadata();
        match ownership::evaluate(claimant, metadata) {
            Claim::Keep => claimed.push(object.clone()),
            Claim::Ignore => {}
            Claim::Adopt if !adoptable(object) => {}
            Claim::Adopt => {
                if may_adopt.is_none() {
                    may_adopt = Some(is_live(client, owner).await?);
                }
                if may_adopt == Some(true) {
                    let patch = Patch::Strategic(adopt_patch(claimant, metadata));
                    claimed.push(Arc::new(api.patch(meta::name(metadata), &patch).await?));
                }
            }
            Claim::Release => {
                let patch = Patch::Strategic(release_patch(claimant, metadata));
                match api.patch(meta::name(metadata), &patch).await {
                    Err(error) if error.is_not_found() || error.is_invalid() => {}
                    outcome => drop(outcome?),
                }
            }
        }
    }
    Ok(claimed)
}

/// Asks the API server itself, so that an owner that is being deleted, or was replaced, adopts
/// nothing.
pub async fn is_live<O: Object>(client: &Client, owner: &O) -> Result<bool, Error> {
    let api = client.namespaced::<O>(meta::namespace(owner.metadata()));
    let live = api.find(meta::name(owner.metadata())).await?;
    Ok(live.is_some_and(|live| {
        live.metadata().uid == owner.metadata().uid && live.metadata().deletion_timestamp.is_none()
    }))
}
