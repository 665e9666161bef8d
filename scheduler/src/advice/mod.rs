//! Replies to the API server's questions for `keelson why` and `keelson plan`. Each is decided on a
//! snapshot of the caches, beside the actor and without it, so a scheduler that does not lead
//! replies as well.

mod simulation;
pub(crate) mod verdicts;

use keelson_client::{Client, ObjectKey, questions};
use keelson_process::Shutdown;
use keelson_questions::scheduler::{Question, Verdicts};
use serde_json::{Value, json};

use crate::extenders::Extender;
use crate::profile::Profiles;
use crate::service::Caches;
use simulation::Simulation;

pub(crate) fn serve(
    client: &Client,
    shutdown: &Shutdown,
    caches: Caches,
    profiles: Profiles,
    extenders: &[Extender],
) {
    let (own, extenders) = (client.clone(), extenders.to_vec());
    questions::serve(
        client,
        shutdown,
        move |simulation: &mut Option<Simulation>, question| match question {
            Question::Unfit(pod) => {
                let (cluster, waiting) = caches.snapshot(&own, &profiles);
                let key = ObjectKey::new(&pod.namespace, &pod.name);
                let pod = waiting.iter().find(|pod| pod.key == key);
                let verdicts =
                    pod.map_or_else(Verdicts::default, |pod| verdicts::of(&cluster, pod));
                discard(cluster);
                Ok(json!(verdicts))
            }
            Question::Simulate { begins, changes } => {
                if begins {
                    // Never two copies of the cluster at once.
                    *simulation = None;
                    let (cluster, waiting) = caches.snapshot(&own, &profiles);
                    *simulation = Some(Simulation::new(
                        cluster,
                        waiting,
                        profiles.clone(),
                        extenders.clone(),
                    ));
                }
                let simulation = simulation
                    .as_mut()
                    .ok_or("it has lost the simulation, perhaps by a restart")?;
                changes
                    .into_iter()
                    .try_for_each(|change| simulation.apply(change))
                    .map_err(|error| error.to_string())?;
                Ok(json!(simulation.settle()?))
            }
            Question::End => {
                discard(simulation.take());
                Ok(Value::Null)
            }
        },
    );
}

/// Frees a snapshot on another thread. That takes a third of the time of building one, which no
/// reply should wait for.
fn discard(snapshot: impl Send + 'static) {
    keelson_process::spawn_blocking(move || drop(snapshot));
}
