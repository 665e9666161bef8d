//! One order at an ACME server (RFC 8555), from whichever state it is in to its certificate.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::StatusCode;
use instant_acme::{Account, CertificateIdentifier, Identifier, NewOrder, Order, OrderStatus};
use keelson_process::BoxError;
use keelson_routing::published::NAMESPACE;

use super::credentials::BINDING_SECRET;
use super::failure::{describe, problem_type, rejection};
use super::http::{Http, Rejection};
use super::job::Job;
use super::record::{Kept, OpenOrder};
use super::requests::Hosts;
use super::schedule::{self, ORDER_WINDOW};
use super::settings::Server;
use super::{choice, proofs, time};
use crate::network::gateway::secrets::Leaf;

const TIMEOUT: Duration = Duration::from_secs(600);
/// For one change of the order's state. After that the job makes room for others, and the order is
/// continued later.
const POLLING: Duration = Duration::from_secs(120);
const FIRST_POLL: Duration = Duration::from_millis(250);
/// A longer `Retry-After` is ignored while polling: ZeroSSL names a day for an order that it
/// finishes in seconds.
const MAX_POLL_HINT: Duration = Duration::from_secs(90);

pub struct Ordering {
    pub server: Arc<Server>,
    pub hosts: Hosts,
    /// The ID of the certificate that is renewed.
    pub replaces: Option<Arc<str>>,
    /// When the certificate that is renewed ends, or 0 without one.
    pub expires: time::Time,
    /// A change of these ends the back-off.
    pub inputs: String,
}

impl Ordering {
    /// A failure at the ACME server or at a DNS provider goes into the record. The error is one of
    /// the cluster's own API.
    pub async fn run(&self, job: &Job) -> Result<(), BoxError> {
        let (records, now, open) = (&job.shared.records, time::now(), job.record().order);
        job.change(|record| {
            record.ordered.retain(|time| *time > now - ORDER_WINDOW);
            record.ordered.extend(open.is_none().then_some(now));
        });
        // The server is not asked for what could not be remembered.
        if let Err(error) = records.save(&job.name).await {
            job.change(|record| {
                record
                    .ordered
                    .truncate(record.ordered.len() - usize::from(open.is_none()))
            });
            return Err(error.into());
        }
        let account = open.map_or_else(|| self.server.account_name(), |open| open.account);
        let outcome = tokio::time::timeout(TIMEOUT, self.issue(job, &account)).await;
        if let Err(error) =
            outcome.unwrap_or_else(|_| Err("the order did not end within 10 min".into()))
        {
            if error.is::<keelson_client::Error>() {
                return Err(error);
            }
            let mut why = describe(&error, &job.settings.confidential);
            if problem_type(&error) == Some("accountDoesNotExist") {
                job.shared.accounts.discard(&account).await;
                job.change(|record| record.order = None);
            } else if problem_type(&error) == Some("externalAccountRequired") {
                why += &format!(
                    ". An administrator can put its key into the Secret {NAMESPACE}/{BINDING_SECRET}"
                );
            }
            let retry_after = rejection(&error).and_then(|rejection| rejection.retry_after);
            job.change(|record| {
                schedule::note_failure(record, why, retry_after, &self.inputs, time::now())
            });
        }
        // If this fails, the certificate can still go to its Secret, and the record is saved later.
        let _ = records.save(&job.name).await;
        Ok(())
    }

    /// Also succeeds without a certificate when a host turns to DNS-01, so that the next order
    /// follows without a back-off.
    async fn issue(&self, job: &Job, account_name: &str) -> Result<(), BoxError> {
        let http = Http::new(self.server.ca.as_deref())?;
        let account = job
            .shared
            .accounts
            .open(account_name, &self.server, &http)
            .await?;
        let close_if_gone = |error: BoxError| {
            if is_gone(&error) {
                job.change(|record| record.order = None);
            }
            error
        };
        let mut order = match job.record().order {
            Some(open) => account
                .order(open.url)
                .await
                .map_err(|error| close_if_gone(error.into()))?,
            None => {
                let order = self.place(&account).await?;
                let (url, account) = (order.url().to_owned(), account_name.to_owned());
                job.commit(|record| {
                    record.order = Some(OpenOrder {
                        url,
                        account,
                        ..OpenOrder::default()
                    })
                })
                .await?;
                order
            }
        };
        if order.state().status == OrderStatus::Pending {
            proofs::present(&mut order, &self.hosts, job)
                .await
                .map_err(close_if_gone)?;
            poll(&mut order, OrderStatus::Pending, &http).await?;
        }
        if order.state().status == OrderStatus::Ready {
            self.finalize(&mut order, job).await?;
        }
        poll(&mut order, OrderStatus::Processing, &http).await?;
        let status = order.state().status;
        let (is_overdue, is_invalid) = (
            status == OrderStatus::Pending,
            status == OrderStatus::Invalid,
        );
        if is_invalid {
            job.change(|record| record.order = None);
        }
        if (is_overdue || is_invalid)
            && choice::fall_back(&mut order, &self.hosts, is_overdue, self.expires, job).await?
        {
            return Ok(());
        }
        match status {
            OrderStatus::Valid => {}
            OrderStatus::Invalid => {
                return Err(proofs::why_invalid(&mut order, &self.hosts).await?.into());
            }
            _ => return Err("the ACME server is still working on the order".into()),
        }
        let chain = order
            .certificate()
            .await
            .map_err(|error| close_if_gone(error.into()))?;
        keep(job, chain.unwrap_or_default())
    }

    async fn place(&self, account: &Account) -> Result<Order, BoxError> {
        let hosts: Vec<Identifier> = self
            .hosts
            .keys()
            .map(|host| Identifier::Dns(host.to_string()))
            .collect();
        if let Some((issuer, serial)) = self.replaces.as_ref().and_then(|id| id.split_once('.')) {
            let id = CertificateIdentifier {
                authority_key_identifier: issuer.into(),
                serial: serial.into(),
            };
            let is_limit = |it: &Rejection| {
                it.retry_after.is_some() || it.status == StatusCode::TOO_MANY_REQUESTS
            };
            match account
                .new_order(&NewOrder::new(&hosts).replaces(id))
                .await
                .map_err(BoxError::from)
            {
                // It may have been replaced already, or be of another account. Servers say so in
                // different ways.
                Err(error) if !rejection(&error).is_some_and(is_limit) => {}
                outcome => return outcome,
            }
        }
        Ok(account.new_order(&NewOrder::new(&hosts)).await?)
    }

    /// An earlier attempt's request may still arrive, so an order has one key.
    async fn finalize(&self, order: &mut Order, job: &Job) -> Result<(), BoxError> {
        let key = match job.record().order.and_then(|open| open.key) {
            Some(pem) => rcgen::KeyPair::from_pem(&pem)?,
            None => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
        };
        job.commit(|record| {
            record
                .order
                .iter_mut()
                .for_each(|open| open.key = Some(key.serialize_pem()))
        })
        .await?;
        let mut request = rcgen::CertificateParams::new(Vec::from_iter(
            self.hosts.keys().map(|it| it.to_string()),
        ))?;
        request.distinguished_name = rcgen::DistinguishedName::new();
        Ok(order
            .finalize_csr(request.serialize_request(&key)?.der())
            .await?)
    }
}

/// Whether the server has dropped the order, or will never let this account go on with it.
fn is_gone(error: &BoxError) -> bool {
    if matches!(error.downcast_ref(), Some(instant_acme::Error::Api(_))) {
        return problem_type(error) == Some("malformed");
    }
    let is_final = |it: &Rejection| {
        matches!(it.status.as_u16(), 404 | 410) || problem_type(error) == Some("unauthorized")
    };
    rejection(error).is_some_and(|it| it.retry_after.is_none() && is_final(it))
}

/// Returns when the order has left the state, or the time for that is over.
async fn poll(order: &mut Order, state: OrderStatus, http: &Http) -> Result<(), BoxError> {
    let (deadline, mut pause) = (Instant::now() + POLLING, FIRST_POLL);
    while order.state().status == state {
        let hint = http
            .retry_after()
            .map(time::until)
            .filter(|hint| *hint <= MAX_POLL_HINT);
        let wait = hint.unwrap_or_default().max(pause);
        if Instant::now() + wait > deadline {
            break;
        }
        tokio::time::sleep(wait).await;
        pause = pause.mul_f32(1.5);
        order.refresh().await?;
    }
    Ok(())
}

fn keep(job: &Job, chain: String) -> Result<(), BoxError> {
    let (key, now) = (
        job.record()
            .order
            .and_then(|open| open.key)
            .unwrap_or_default(),
        time::now(),
    );
    let leaf =
        keelson_routing::certificate::load(chain.as_bytes(), key.as_bytes()).and_then(|_| {
            Leaf::of(chain.as_bytes())
                .filter(|it| it.ends > now)
                .ok_or("it has expired".to_owned())
        });
    let leaf = leaf.map_err(|why| {
        job.change(|record| record.order = None);
        format!("the ACME server's certificate cannot be used: {why}")
    })?;
    job.change(|record| {
        schedule::note_issued(record, leaf.ends - leaf.begins, now);
        record.certificate = Some(Kept {
            chain,
            key,
            expires: leaf.ends,
            stored: None,
        });
    });
    Ok(())
}
