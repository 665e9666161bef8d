//! What a job does in each step.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use keelson_client::ObjectKey;
use keelson_process::BoxError;

use super::job::Job;
use super::order::Ordering;
use super::record::{Kept, Txt, named};
use super::{dns, schedule, time};
use crate::network::gateway::secrets::ORDERED;

pub enum Work {
    /// The annotation of the Secrets, and each of them with the objects that name it.
    Store {
        ordered: String,
        secrets: Vec<(ObjectKey, Vec<ObjectReference>)>,
    },
    Order(Ordering),
    Tidy {
        has_spent_proofs: bool,
    },
    Forget,
}

impl Job {
    pub async fn run(&self, work: Work) -> Result<(), BoxError> {
        match work {
            Work::Store { ordered, secrets } => self.store(&ordered, &secrets).await,
            Work::Order(ordering) => ordering.run(self).await,
            Work::Tidy { has_spent_proofs } => self.tidy(has_spent_proofs).await,
            Work::Forget => {
                for txt in self.record().txt {
                    tracing::warn!(
                        name = txt.name,
                        "giving up on removing a TXT record of an ACME challenge"
                    );
                }
                Ok(self.shared.records.delete(&self.name).await?)
            }
        }
    }

    async fn store(
        &self,
        ordered: &str,
        secrets: &[(ObjectKey, Vec<ObjectReference>)],
    ) -> Result<(), BoxError> {
        let Some(kept) = self.record().certificate else {
            return Ok(());
        };
        let mut outcome = Ok(());
        for (secret, askers) in secrets {
            match self.write(secret, ordered, &kept).await {
                Ok(false) => {}
                Ok(true) => {
                    let message = format!("The Secret {secret} has a new certificate");
                    askers.iter().for_each(|about| {
                        self.shared
                            .events
                            .normal(about, "CertificateIssued", &message)
                    });
                }
                Err(error) => outcome = Err(error),
            }
        }
        let stored = outcome.is_ok().then(time::now);
        if stored != kept.stored {
            self.change(|record| record.certificate = Some(Kept { stored, ..kept }));
        }
        outcome
    }

    /// False if the Secret had it already.
    async fn write(&self, key: &ObjectKey, ordered: &str, kept: &Kept) -> Result<bool, BoxError> {
        let pair = [("tls.crt", &kept.chain), ("tls.key", &kept.key)];
        let pair = pair.map(|(name, pem)| (name.to_owned(), ByteString(pem.clone().into_bytes())));
        let annotation =
            |secret: &Secret| secret.metadata.annotations.as_ref()?.get(ORDERED).cloned();
        let has_it = |secret: &Secret| {
            let has = |(name, pem): &(String, ByteString)| {
                secret.data.as_ref().and_then(|it| it.get(name)) == Some(pem)
            };
            annotation(secret).as_deref() == Some(ordered) && pair.iter().all(has)
        };
        let secrets = self
            .shared
            .watcher
            .client
            .namespaced::<Secret>(&key.namespace);
        let before = secrets.find(&key.name).await?;
        let mut secret = match &before {
            Some(secret) if has_it(secret) => return Ok(false),
            Some(secret) if annotation(secret).is_none() => {
                return Err("another client has created the Secret".into());
            }
            Some(secret) => secret.clone(),
            None => Secret {
                type_: Some("kubernetes.io/tls".into()),
                ..named(&key.name)
            },
        };
        secret
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(ORDERED.to_owned(), ordered.to_owned());
        secret.data.get_or_insert_default().extend(pair.clone());
        let written = match before {
            Some(_) => secrets.update(&key.name, &secret).await?,
            None => secrets.create(&secret).await?,
        };
        if has_it(&written) {
            Ok(true)
        } else {
            Err("an admission webhook or policy changes the Secret".into())
        }
    }

    async fn tidy(&self, has_spent_proofs: bool) -> Result<(), BoxError> {
        let mut outcome = Ok(());
        if has_spent_proofs {
            self.change(|record| {
                record.tokens.clear();
                record
                    .order
                    .iter_mut()
                    .for_each(|open| open.is_submitted = false);
            });
            let removed = |txt: &Txt| self.change(|record| record.txt.retain(|other| other != txt));
            outcome = dns::withdraw(
                &self.record().txt,
                &self.settings.providers,
                &self.shared.pace,
                removed,
            )
            .await;
        }
        self.commit(|record| {
            if schedule::kept_until(record).is_some_and(|time| time <= time::now()) {
                record.certificate = None;
            }
        })
        .await?;
        outcome
    }
}
