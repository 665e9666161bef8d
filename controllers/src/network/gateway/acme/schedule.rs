//! What is to be done for a record, when, and whose turn it is. Pure.

use std::collections::{BTreeSet, HashMap};

use super::http::MAX_RETRY_AFTER;
use super::record::{Failure, Record};
use super::settings::{CONFIG_MAP, Server};
use super::time::{self, HOUR, MINUTE, Time, WEEK};

/// Doubles with each failure. Let's Encrypt allows five failures of a host in an hour.
const FIRST_BACKOFF: Time = MINUTE;
/// Where the server says when to come back.
const FIRST_BACKOFF_WITH_RETRY_AFTER: Time = 2;
const LAST_BACKOFF: Time = 6 * HOUR;
/// A certificate is put back if its Secret goes sooner than this, as it does where a tool prunes
/// what it does not know.
const KEPT_AFTER_STORING: Time = HOUR;
/// The time window in which Let's Encrypt counts an account's orders.
pub const ORDER_WINDOW: Time = 3 * HOUR;

/// Jobs that run at once. Half of them are kept for namespaces that have none running.
pub const AT_ONCE: usize = 16;
const AT_ONCE_IN_A_NAMESPACE: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Step {
    /// Writes the certificate that is kept to its Secrets.
    Store,
    /// Places an order or continues the open one, until there is a certificate.
    Order,
    /// Removes proofs and a key that are no longer needed, and saves the record.
    Tidy,
    Forget,
}

/// A Secret that wants a record's certificate, and can be written as far as is known.
#[derive(Clone, Copy)]
pub struct Target {
    pub is_due: bool,
    /// It has the certificate that the record keeps.
    pub has_kept: bool,
}

/// The step that gets the targets their certificate.
pub fn needed(record: &Record, targets: &[Target], now: Time) -> Option<Step> {
    if targets.is_empty() {
        return None;
    }
    let is_any_due = targets.iter().any(|target| target.is_due);
    match record
        .certificate
        .as_ref()
        .filter(|kept| kept.expires > now)
    {
        Some(_)
            if targets
                .iter()
                .any(|target| target.is_due && target.has_kept) =>
        {
            Some(Step::Order)
        }
        Some(kept) if is_any_due || kept.stored.is_none() => Some(Step::Store),
        _ => (is_any_due || record.order.is_some()).then_some(Step::Order),
    }
}

/// The end of the back-off.
pub fn earliest_order(record: &Record, inputs: &str, now: Time) -> Time {
    let of_failure = |it: &Failure| {
        if it.inputs == inputs {
            it.until.max(it.retry_after)
        } else {
            it.retry_after
        }
    };
    let earliest = record
        .failure
        .as_ref()
        .map_or(0, of_failure)
        .max(record.next_order);
    // It was written by a clock that was wrong.
    if earliest > now + MAX_RETRY_AFTER {
        now
    } else {
        earliest
    }
}

pub fn note_failure(
    record: &mut Record,
    why: String,
    retry_after: Option<Time>,
    inputs: &str,
    now: Time,
) {
    let count = record
        .failure
        .as_ref()
        .filter(|it| it.inputs == inputs)
        .map_or(0, |it| it.count)
        + 1;
    let first = if retry_after.is_some() {
        FIRST_BACKOFF_WITH_RETRY_AFTER
    } else {
        FIRST_BACKOFF
    };
    let until = now + time::backoff(first, LAST_BACKOFF, count);
    let (inputs, retry_after) = (inputs.to_owned(), retry_after.unwrap_or(0));
    record.failure = Some(Failure {
        why,
        count,
        until,
        inputs,
        retry_after,
    });
}

/// `life` is that of the new certificate.
pub fn note_issued(record: &mut Record, life: Time, now: Time) {
    record.issued.retain(|time| *time > now - WEEK.min(life));
    let repeats = record.issued.len();
    let pause = if repeats == 0 {
        0
    } else {
        time::backoff(FIRST_BACKOFF, LAST_BACKOFF.min(life / 3), repeats)
    };
    record.issued.push(now);
    record.first_issued.get_or_insert(now);
    record.http_failing_since.clear();
    record.by_dns.clear();
    (record.next_order, record.order, record.failure) = (now + pause, None, None);
}

/// Whether challenges are out that no server will validate. `is_ordering` says that an order is
/// about to use them.
pub fn has_spent_proofs(record: &Record, is_wanted: bool, is_ordering: bool) -> bool {
    let are_awaited = record
        .order
        .as_ref()
        .is_some_and(|it| it.key.is_none() && (it.is_submitted || is_ordering));
    !(record.tokens.is_empty() && record.txt.is_empty() || is_wanted && are_awaited)
}

/// When the copy of the certificate and its key can go.
pub fn kept_until(record: &Record) -> Option<Time> {
    record.certificate.as_ref().map(|kept| {
        kept.stored
            .map_or(kept.expires, |stored| stored + KEPT_AFTER_STORING)
    })
}

/// When a record that nobody wants no longer counts for any limit. A TXT record that cannot be
/// removed is given up then too.
pub fn remembered_until(record: &Record) -> Time {
    let may_matter = record
        .order
        .as_ref()
        .is_some_and(|order| order.key.is_some())
        || !record.txt.is_empty();
    let window = if may_matter || record.first_issued.is_some() {
        WEEK
    } else {
        ORDER_WINDOW
    };
    let retry_after = record
        .failure
        .as_ref()
        .map_or(0, |failure| failure.retry_after);
    (record.attempted + window)
        .max(retry_after)
        .max(kept_until(record).unwrap_or(0))
}

/// What each namespace has used of the limits that all share at the ACME server.
#[derive(Default)]
pub struct Usage {
    orders: HashMap<String, Vec<Time>>,
    /// The times of certificates for new sets of hosts, keyed by namespace and domain. Renewals do
    /// not count, as at Let's Encrypt.
    certificates: HashMap<(String, String), Vec<Time>>,
}

impl Usage {
    /// `is_ordering` says that a job works on the record, which may end in a certificate.
    pub fn add(&mut self, record: &Record, is_ordering: bool, now: Time) {
        let recent = record
            .ordered
            .iter()
            .filter(|time| **time > now - ORDER_WINDOW);
        self.orders
            .entry(record.namespace.clone())
            .or_default()
            .extend(recent);
        let may_be_issued = is_ordering
            || record
                .order
                .as_ref()
                .is_some_and(|order| order.key.is_some());
        let issued = record
            .first_issued
            .or(may_be_issued.then_some(record.attempted));
        if let Some(issued) = issued.filter(|time| *time > now - WEEK) {
            self.add_certificate(record, issued);
        }
    }

    fn add_certificate(&mut self, record: &Record, time: Time) {
        for domain in domains(record) {
            self.certificates
                .entry((record.namespace.clone(), domain.to_owned()))
                .or_default()
                .push(time);
        }
    }

    /// Counts an attempt at the record's order.
    pub fn take(&mut self, record: &Record, now: Time) {
        if is_uncounted(record) {
            self.add_certificate(record, now);
        }
        self.orders
            .entry(record.namespace.clone())
            .or_default()
            .extend(record.order.is_none().then_some(now));
    }

    /// The error says until when an attempt has to wait, and why.
    pub fn check(&self, record: &Record, server: &Server) -> Result<(), (Time, String)> {
        let full_since = |times: Option<&Vec<Time>>, most| {
            times.filter(|it| it.len() >= most)?.iter().min().copied()
        };
        let remedy =
            |key| format!("An administrator can raise {key} in the ConfigMap {CONFIG_MAP}");
        let most = server.orders_per_namespace;
        if let Some(oldest) =
            full_since(self.orders.get(&record.namespace), most).filter(|_| record.order.is_none())
        {
            let why = format!("this namespace has placed its {most} orders of three hours");
            return Err((
                oldest + ORDER_WINDOW,
                format!("{why}. {}", remedy("orders-per-namespace")),
            ));
        }
        let most = server.certificates_per_namespace;
        for domain in domains(record).into_iter().filter(|_| is_uncounted(record)) {
            let times = self
                .certificates
                .get(&(record.namespace.clone(), domain.to_owned()));
            if let Some(oldest) = full_since(times, most) {
                let why = format!(
                    "this namespace has had its {most} new certificates of a week under {domain}"
                );
                return Err((
                    oldest + WEEK,
                    format!("{why}. {}", remedy("certificates-per-namespace")),
                ));
            }
        }
        Ok(())
    }
}

/// Whether its certificate would be one more for a new set of hosts.
fn is_uncounted(record: &Record) -> bool {
    record.first_issued.is_none()
        && record
            .order
            .as_ref()
            .is_none_or(|order| order.key.is_none())
}

/// The last two labels. Under a suffix such as `co.uk` that counts several registered domains as
/// one, which errs on the safe side.
fn domains(record: &Record) -> BTreeSet<&str> {
    let hosts = record.hosts.iter();
    hosts
        .map(|host| {
            host.rmatch_indices('.')
                .nth(1)
                .map_or(&**host, |(dot, _)| &host[dot + 1..])
        })
        .collect()
}

/// Counts the running jobs, for each namespace and in total.
#[derive(Default)]
pub struct Slots {
    running: HashMap<String, usize>,
    total: usize,
}

impl Slots {
    pub fn has_room(&self, namespace: &str) -> bool {
        match self.running.get(namespace) {
            None => self.total < AT_ONCE,
            Some(own) => *own < AT_ONCE_IN_A_NAMESPACE && self.total < AT_ONCE / 2,
        }
    }

    pub fn take(&mut self, namespace: &str) {
        *self.running.entry(namespace.to_owned()).or_default() += 1;
        self.total += 1;
    }
}

/// The first of each namespace, then the second of each, and so on.
pub fn in_turns<T>(items: Vec<T>, namespace: impl Fn(&T) -> &str) -> Vec<T> {
    let (mut counts, mut turns) = (HashMap::<String, usize>::new(), Vec::new());
    for item in items {
        let count = counts.entry(namespace(&item).to_owned()).or_default();
        *count += 1;
        turns.push((*count, item));
    }
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, item)| item).collect()
}
