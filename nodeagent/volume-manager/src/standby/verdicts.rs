//! Decides on failovers beside the loop of the reports. A verdict reads the copies first, and the
//! time that another group waited for that would count towards its loss.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_client::informer::Informer;
use keelson_volumes::standby::Verdict;
use keelson_volumes::{Volume, replica};
use nodeagent_host::untrusted::blocking;
use nodeagent_pods::context::Context;
use nodeagent_resources::volumes::standbys::group_of;
use nodeagent_volumes::kernel::boot_time;
use nodeagent_volumes::standby::Copies;

type Outcome = OnceLock<Result<Verdict, String>>;

/// The decision on each group's last failover, by the name of the leader and with the failover's
/// generation.
#[derive(Default)]
pub struct Verdicts(HashMap<String, (u64, Arc<Outcome>)>);

impl Verdicts {
    /// Returns the verdict that the volume awaits, once that is ready. The first call begins the
    /// work, and so does the one after an error.
    pub fn poll(
        &mut self,
        context: &Context,
        volumes: &Informer<PersistentVolume>,
        volume: &Volume,
    ) -> Result<Option<Verdict>, String> {
        let Some(failover) = replica::awaited(volume).cloned() else {
            return Ok(None);
        };
        let (group, mut proofs) = (group_of(volumes, &volume.name), Vec::new());
        for incoming in group
            .iter()
            .map(|member| context.provision.standbys.session(&member.name))
        {
            incoming.over.cancel();
            proofs.push(incoming.proof);
        }
        if let Some((_, outcome)) = self
            .0
            .get(&volume.name)
            .filter(|(begun, _)| *begun == failover.generation)
        {
            let outcome = outcome.get().cloned().transpose();
            if outcome.is_err() {
                self.0.remove(&volume.name);
            }
            return outcome;
        }
        let outcome = Arc::<Outcome>::default();
        self.0
            .insert(volume.name.clone(), (failover.generation, outcome.clone()));
        let (images, provision, now) = (context.images(), context.provision.clone(), boot_time());
        keelson_process::spawn(async move {
            let decided = blocking(move || Copies(&images).decide(&failover, &group, &proofs, now))
                .await
                .flatten();
            if outcome
                .get_or_init(|| decided.map_err(|error| error.to_string()))
                .is_ok()
            {
                provision.standbys.changed.notify_one();
            }
        });
        Ok(None)
    }

    /// Forgets the groups whose standby this node no longer is.
    pub fn sweep(&mut self, volumes: &Informer<PersistentVolume>) {
        self.0.retain(|leader, _| volumes.get("", leader).is_some());
    }
}
