//! The ServiceAccount controller: every namespace has its `default` ServiceAccount.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, ObjectKey};

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};
use crate::objects::meta;

/// The ServiceAccount of pods that name none.
pub const NAME: &str = "default";

pub const ENTRY: Entry = Entry {
    name: "serviceaccount-controller",
    prepare: |options| {
        entry::with(
            options.concurrency.concurrent_serviceaccount_token_syncs,
            start,
        )
    },
};

async fn start(context: Arc<Context>, workers: usize) {
    let queue = context.queue();
    let named = format!("metadata.name={NAME}");
    let (namespaces, accounts) = (
        context.informer(),
        context.own_informer(InformerOptions::default().fields(named)),
    );
    let controller = Arc::new(ServiceAccounts {
        client: context.client.clone(),
        namespaces: namespaces.clone(),
        accounts: accounts.clone(),
    });
    tokio::join!(namespaces.synced(), accounts.synced());
    context.start_workers(ENTRY.name, workers, &queue, controller);
    context.spawn_vital(
        ENTRY.name,
        follow::objects(namespaces.clone(), queue.clone()),
    );
    context.spawn_vital(
        ENTRY.name,
        follow::namespaces_of(accounts, namespaces, queue),
    );
}

struct ServiceAccounts {
    client: Client,
    namespaces: Informer<Namespace>,
    accounts: Informer<ServiceAccount>,
}

/// Whether a namespace takes in new objects.
pub fn is_active(namespace: &Namespace) -> bool {
    let phase = namespace
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    namespace.metadata.deletion_timestamp.is_none() && phase != Some("Terminating")
}

impl Reconciler for ServiceAccounts {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(namespace) = self
            .namespaces
            .get_key(key)
            .filter(|namespace| is_active(namespace))
        else {
            return Ok(None);
        };
        let namespace = meta::name(&namespace.metadata);
        if self.accounts.get(namespace, NAME).is_some() {
            return Ok(None);
        }
        let account = ServiceAccount {
            metadata: ObjectMeta {
                name: Some(NAME.to_owned()),
                namespace: Some(namespace.to_owned()),
                ..Default::default()
            },
            ..Default::default()
        };
        match self
            .client
            .namespaced::<ServiceAccount>(namespace)
            .create(&account)
            .await
        {
            Err(error) if error.is_already_exists() || error.is_namespace_terminating() => Ok(None),
            outcome => Ok(outcome.map(|_| None)?),
        }
    }
}
