//! ResourceQuota: nothing is made that the quotas of its namespace have no room for.
//!
//! The quotas are written in the transaction that stores the object. Those who pay in one namespace
//! take turns, since only one of them can be the next to change a quota.

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, LazyLock};

use apiserver_cache::{Entry, encode};
use apiserver_pipeline::{Attributes, Extras, Operation, Plugin};
use apiserver_registry::Kind;
use apiserver_storage::ExtraOperation;
use async_trait::async_trait;
use jiff::Timestamp;
use keelson_objects::status::StatusError;
use tokio::sync::Mutex;

use super::{assumed, forbidden};
use crate::quota::RESOURCE;
use crate::quota::charge::{Purchase, charge_in};

pub struct ResourceQuota;

/// One for many namespaces: whoever shares it only waits a little longer.
static TURNS: [Mutex<()>; 64] = [const { Mutex::const_new(()) }; 64];
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

fn turn(namespace: &str) -> &'static Mutex<()> {
    &TURNS[(HASHER.hash_one(namespace) % TURNS.len() as u64) as usize]
}

#[async_trait]
impl Plugin for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, operation: Operation, kind: &Kind, subresource: &str) -> bool {
        if !kind.namespaced() {
            return false;
        }
        match (operation, subresource) {
            (Operation::Create, "") => true,
            (Operation::Update, "" | "resize") => {
                kind.group.is_empty()
                    && matches!(
                        &*kind.resource,
                        "persistentvolumeclaims" | "pods" | "services"
                    )
            }
            _ => false,
        }
    }

    fn has_company(&self) -> bool {
        true
    }

    async fn extras(&self, attributes: &Attributes<'_>) -> Result<Extras, StatusError> {
        // Most namespaces have none, and most changes cost nothing.
        let is_concerned = |quota: &Arc<Entry>| !matches!(pay(attributes, quota), Ok(None));
        if !quotas(attributes).iter().any(is_concerned)
            || (attributes.dry_run && assumed::is_planning())
        {
            return Ok(Extras::default());
        }
        let turn = turn(attributes.namespace).lock().await;
        attributes.cluster.caught_up().await?;
        let mut extra_operations = Vec::new();
        for quota in quotas(attributes) {
            extra_operations.extend(pay(attributes, &quota)?);
        }
        Ok(Extras {
            extra_operations,
            turns: vec![turn],
        })
    }
}

fn quotas(attributes: &Attributes<'_>) -> Vec<Arc<Entry>> {
    let quotas = attributes.cluster.snapshot("", RESOURCE);
    quotas
        .iter()
        .flat_map(|quotas| quotas.in_namespace(attributes.namespace))
        .cloned()
        .collect()
}

fn pay(
    attributes: &Attributes<'_>,
    quota: &Arc<Entry>,
) -> Result<Option<ExtraOperation>, StatusError> {
    let Some(kind) = attributes.cluster.registry().served_resource("", RESOURCE) else {
        return Ok(None);
    };
    let purchase = Purchase {
        kind: attributes.kind,
        object: attributes.object,
        old: attributes.old_object,
        now: Timestamp::now(),
    };
    let charged = charge_in(attributes.cluster, &quota.value()?, &purchase)
        .map_err(|why| forbidden(attributes, why))?;
    Ok(charged.map(|charged| ExtraOperation::Update {
        key: kind.storage_key(quota.namespace(), quota.name()),
        revision: quota.revision(),
        value: encode(&charged),
    }))
}
