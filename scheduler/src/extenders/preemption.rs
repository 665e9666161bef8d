//! An extender's say in a preemption: it is shown the victims on each node, and may drop nodes or
//! name other victims.

use keelson_client::Client;
use serde_json::{Map, Value, json};

use super::wire::member;
use super::{Error, Extender, whole};
use crate::cluster::PodInfo;
use crate::preempt::Offer;

/// What all that are concerned leave of the offers. `object` is the whole pod, as the API has it.
pub(crate) async fn vet(
    extenders: &[Extender],
    client: &Client,
    pod: &PodInfo,
    object: &Value,
    mut offers: Vec<Offer>,
) -> Result<Vec<Offer>, Error> {
    for extender in extenders
        .iter()
        .filter(|extender| extender.preempts() && extender.is_concerned(pod))
    {
        if offers.is_empty() {
            break;
        }
        let asking = async {
            let arguments = arguments(extender, client, object, &offers).await?;
            revised(
                extender,
                &extender.ask(&extender.preempt_verb, &arguments).await?,
                &offers,
            )
        };
        match asking.await {
            Ok(left) => offers = left,
            Err(error) => extender.excuse(pod, error)?,
        }
    }
    Ok(offers)
}

/// One that has a cache of its own gets uids, and any other whole pods.
async fn arguments(
    extender: &Extender,
    client: &Client,
    pod: &Value,
    offers: &[Offer],
) -> Result<Value, Error> {
    let mut nodes = Map::new();
    for offer in offers {
        let mut pods = Vec::new();
        for victim in &offer.candidate.victims {
            if extender.node_cache_capable {
                pods.push(json!({"UID": victim.uid()}));
            } else {
                pods.push(whole(client, victim).await?);
            }
        }
        nodes.insert(
            offer.candidate.node.clone(),
            json!({"Pods": pods, "NumPDBViolations": offer.violations}),
        );
    }
    let list = if extender.node_cache_capable {
        "NodeNameToMetaVictims"
    } else {
        "NodeNameToVictims"
    };
    Ok(json!({"Pod": pod, list: nodes}))
}

fn revised(extender: &Extender, response: &Value, offers: &[Offer]) -> Result<Vec<Offer>, Error> {
    let mut left = Vec::new();
    for offer in offers {
        let node = &offer.candidate.node;
        let Some(said) = member(response, "NodeNameToMetaVictims").get(node) else {
            continue;
        };
        let resident = |victim: &Value| {
            let uid = member(victim, "UID").as_str().unwrap_or_default();
            offer
                .residents
                .iter()
                .find(|pod| pod.uid() == uid)
                .cloned()
                .ok_or_else(|| Error::UnknownVictim {
                    extender: extender.url_prefix.clone(),
                    uid: uid.to_owned(),
                    node: node.clone(),
                })
        };
        let mut offer = offer.clone();
        offer.candidate.victims = member(said, "Pods")
            .as_array()
            .into_iter()
            .flatten()
            .map(resident)
            .collect::<Result<_, _>>()?;
        offer.violations = member(said, "NumPDBViolations")
            .as_u64()
            .unwrap_or_default() as usize;
        if offer.candidate.victims.is_empty() {
            return Err(Error::NoVictims { node: node.clone() });
        }
        left.push(offer);
    }
    Ok(left)
}
