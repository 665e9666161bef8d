//! Plans the new volumes of a claim or a namespace. All are checked before the first one is
//! created.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use keelson_client::local_volumes::shape;
use keelson_terminal::Result;
use keelson_volumes::copier::{Fill, Size};

use super::target::{Target, request};
use super::{checks, images, plan};
use crate::volumes::Record;
use crate::volumes::copier::Agent;

/// A new volume for a claim, which need not exist yet.
pub struct Reservation<'a> {
    pub record: &'a Record,
    pub volume: PersistentVolume,
    agent: Agent,
    /// The room that it takes. It is `None` if an interrupted restore has created the volume.
    size: Option<Size>,
}

impl<'a> Reservation<'a> {
    /// Reads the record's data, and fails unless it fits beside the `others`. It changes nothing.
    pub async fn plan(
        target: &Target<'_>,
        claim: &PersistentVolumeClaim,
        record: &'a Record,
        home: &str,
        others: &[Reservation<'_>],
    ) -> Result<Reservation<'a>> {
        if let Some(volume) = target.reserved_for(claim)? {
            let give_up = format!(
                "start it, or give this restore up: kubectl delete pv {} --wait=false",
                plan::name(&volume.metadata)
            );
            let (_, agent) = target
                .reach(plan::node_of(volume).unwrap_or_default())
                .await
                .map_err(|error| error.hint(give_up))?;
            return Ok(Reservation {
                record,
                volume: volume.clone(),
                agent,
                size: None,
            });
        }
        let mut volume = target.volume_for(claim, record).await?;
        let (node, agent) = target.reach(target.destination(home)).await?;
        volume.metadata.name = Some(format!("restored-{:016x}", rand::random::<u64>()));
        plan::fit(&mut volume, claim, target.backup);
        let mut volume = plan::placed(&volume, &node, plan::reservation(claim))?;

        let files = checks::read_source(target.objects, record, "", target.options).await?;
        images::grow_to_hold(&mut volume, &record.volume, files);
        let beside = others
            .iter()
            .filter(|other| plan::node_of(&other.volume) == plan::node_of(&volume));
        let planned = beside
            .filter_map(|other| other.size)
            .fold(Size::default(), Size::plus);
        let room = agent
            .inspect(plan::name(&volume.metadata), Fill::BelowErasure)
            .await?
            .room;
        let size = shape(&volume).map_or(files, |image| Size::of_file(image.image_bytes()));
        target
            .require_room(&volume, size.plus(planned), room, home)
            .await?;
        Ok(Reservation {
            record,
            volume,
            agent,
            size: Some(size),
        })
    }

    pub fn name(&self) -> &str {
        plan::name(&self.volume.metadata)
    }

    pub async fn create(&self, target: &Target<'_>) -> Result<()> {
        if self.size.is_some() {
            request(
                "create a volume",
                target.client.all::<PersistentVolume>().create(&self.volume),
            )
            .await?;
        }
        Ok(())
    }

    /// Gives the volume its data, unless an earlier attempt has done that.
    pub async fn fill(&self, target: &Target<'_>) -> Result<()> {
        target
            .fill(
                &self.agent,
                &self.volume,
                self.record,
                target.options.for_copier(self.record)?,
            )
            .await
            .map(drop)
    }
}
