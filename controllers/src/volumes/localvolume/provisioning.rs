//! Creates the PersistentVolume for a claim that has none.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_client::local_volumes::{image_mode, is_shared, node_of, state_of, wants_sharing};
use keelson_client::reference;
use keelson_client::storage::class_of_claim;
use keelson_formats::durations;
use keelson_volumes::storage::kept::{KEEP_DELETED, OWNER};
use keelson_volumes::storage::sized::SOURCE_NODE;
use keelson_volumes::storage::{PROVISIONER as ASKED, SELECTED_NODE, directories, kept, sized};
use keelson_volumes::{Activity, mount_options, sharing};
use serde_json::json;

use super::plan::{self, Rejection};
use super::{Provisioner, aliases, keeping};
use crate::framework::Error;
use crate::objects::meta;
use crate::objects::storage::bound_volume;
use crate::volumes::origins::{DataSource, Origin, OriginError, is_created};
use crate::volumes::writes::Write;

const FAILED: &str = "ProvisioningFailed";
/// A claim that waits for an image is polled, because snapshots have no shared cache. The interval
/// grows with the claim's age.
const MIN_POLL: Duration = Duration::from_secs(1);
const MAX_POLL: Duration = Duration::from_secs(10);

fn failure(class: &StorageClass, why: &str) -> String {
    format!(
        "failed to provision volume with StorageClass {:?}: {why}",
        meta::name(&class.metadata)
    )
}

fn why_not_shared(volume: &PersistentVolume) -> String {
    let why = match image_mode(volume) {
        Some(sized::Mode::Block) => "a block device cannot be shared".to_owned(),
        _ => format!(
            "that node lacks the label {}=true. It gets it if it has Linux 5.13 or later with the modules nfsd and nfsv4, and \
             Keelson's own pod network",
            sharing::CAPABLE
        ),
    };
    let node = node_of(volume).unwrap_or_default();
    format!("Despite ReadWriteMany or ReadOnlyMany, only pods on {node} can use this volume: {why}")
}

impl Provisioner {
    /// Creates the volume for a claim, if its class is a built-in one. Returns when the claim has
    /// to be checked again.
    pub(super) async fn provision(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<Duration>, Error> {
        if claim.metadata.deletion_timestamp.is_some()
            || self.volumes.get("", &plan::name(claim)).is_some()
        {
            return Ok(None);
        }
        let Some(class) = self.class_of(claim) else {
            return self.create_alias(claim).await.map(|()| None);
        };
        match class.provisioner.as_str() {
            directories::PROVISIONER => self.create(claim, &class, None).await.map(|()| None),
            sized::PROVISIONER => {
                self.provision_image(claim, &class).await?;
                let age = Timestamp::now()
                    .duration_since(meta::created(&claim.metadata))
                    .unsigned_abs();
                Ok(Some((age / 10).clamp(MIN_POLL, MAX_POLL)))
            }
            _ => Ok(None),
        }
    }

    /// Creates the missing class of a claim, if that is an alias of another.
    async fn create_alias(&self, claim: &PersistentVolumeClaim) -> Result<(), Error> {
        let Some(name) = class_of_claim(claim) else {
            return Ok(());
        };
        let original = self
            .classes
            .store()
            .values()
            .find(|class| aliases::names(class).any(|it| it == name))
            .cloned();
        let Some(original) = original else {
            if let Some(advice) = aliases::advice(name) {
                self.events.warning(&reference(claim), FAILED, advice);
            }
            return Ok(());
        };
        match self
            .client
            .all::<StorageClass>()
            .create(&aliases::copy(&original, name))
            .await
        {
            Err(error) if !error.is_already_exists() => Err(error.into()),
            _ => Ok(()),
        }
    }

    async fn provision_image(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<(), Error> {
        let warning = |why: String| Write::warn(claim, FAILED, failure(class, &why));
        let unusable = plan::why_no_node_is_usable(self.nodes.store().values().map(|node| &**node));
        if let Some(why) = unusable {
            self.writer.apply(warning(why)).await?;
        }
        let (origin, objection) = match self.find_origin(claim).await {
            Ok(origin) => (origin, None),
            Err(OriginError::Unusable(why)) => (None, Some(why)),
            Err(OriginError::Api(error)) => return Err(error.into()),
        };
        // A tenant can write the annotation SOURCE_NODE too, so it is only ever a hint for the
        // scheduler.
        let node = origin.as_ref().map(|origin| origin.node.as_str());
        if meta::annotation(&claim.metadata, SOURCE_NODE) != node {
            return Ok(self
                .writer
                .apply(Write::annotate(
                    claim,
                    json!({SOURCE_NODE: node, SELECTED_NODE: null}),
                ))
                .await?);
        }
        match objection {
            Some(why) => Ok(self.writer.apply(warning(why)).await?),
            None => self.create(claim, class, origin.as_ref()).await,
        }
    }

    /// Finds and validates the claim's data source. Returns `None` if the claim has none.
    async fn find_origin(
        &self,
        claim: &PersistentVolumeClaim,
    ) -> Result<Option<Origin>, OriginError> {
        let namespace = meta::namespace(&claim.metadata);
        let origin = match DataSource::of(claim) {
            None => return Ok(None),
            Some(DataSource::Snapshot(name)) => Ok(Origin::read_snapshot(&self.client, namespace, name).await?),
            Some(DataSource::Claim(name)) => {
                match self.claims.get(namespace, name).and_then(|source| bound_volume(&self.volumes, &source)) {
                    Some(volume) if !is_created(&volume) => {
                        Err(format!("the volume of the claim {name:?} is still being created"))
                    }
                    Some(volume) if let Err(state) = state_of(&volume).may_begin(Activity::Clone) => {
                        Err(format!("the volume of the claim {name:?} is {state}"))
                    }
                    volume => Origin::of_claim(name, volume.as_deref()),
                }
            }
            Some(DataSource::Unsupported) => {
                Err("the data source must be a VolumeSnapshot or a PersistentVolumeClaim of the same namespace"
                    .to_owned())
            }
        };
        origin
            .and_then(|origin| origin.fitting(plan::requested_shape(claim)))
            .map(Some)
            .map_err(OriginError::Unusable)
    }

    async fn create(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
        origin: Option<&Origin>,
    ) -> Result<(), Error> {
        // The PersistentVolume controller asks only when no existing volume suits the claim.
        if meta::annotation(&claim.metadata, ASKED) != Some(&class.provisioner) {
            return Ok(());
        }
        let about = reference(claim);
        let mut volume = match plan::volume(claim, class, origin, |node| self.nodes.get("", node)) {
            Ok(volume) => volume,
            Err(Rejection::Unscheduled) => return Ok(()),
            Err(rejection) => {
                self.events
                    .warning(&about, FAILED, failure(class, &rejection.to_string()));
                if !matches!(rejection, Rejection::Never(_)) {
                    // Without the annotation, the scheduler chooses a node again.
                    self.writer
                        .apply(Write::annotate(claim, json!({SELECTED_NODE: null})))
                        .await?;
                }
                return Ok(());
            }
        };
        let period = keeping::period(claim, Some(class));
        let owner = kept::owner(meta::uid(&self.namespace_of(claim).await?.metadata));
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.extend([
            (KEEP_DELETED.to_owned(), durations::text(period)),
            (OWNER.to_owned(), owner),
        ]);
        match self.client.all::<PersistentVolume>().create(&volume).await {
            Err(error) if error.is_already_exists() => Ok(()),
            Err(error) => Err(error.into()),
            Ok(volume) => {
                let message = format!(
                    "Successfully provisioned volume {}",
                    meta::name(&volume.metadata)
                );
                self.events.normal(&about, "ProvisioningSucceeded", message);
                if wants_sharing(claim) && !is_shared(&volume) {
                    self.events
                        .warning(&about, "VolumeNotShared", why_not_shared(&volume));
                }
                let (_, ignored) = mount_options::parse(
                    class.mount_options.as_deref().unwrap_or_default(),
                    image_mode(&volume),
                );
                if !ignored.is_empty() {
                    let message = format!(
                        "These mountOptions of the class have no effect on this volume: {:.300}",
                        ignored.join(", ")
                    );
                    self.events.warning(&about, "MountOptionsIgnored", message);
                }
                Ok(())
            }
        }
    }
}
