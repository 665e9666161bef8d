//! The cluster as it was at one moment, and which moments the history has.

use std::io;
use std::sync::Arc;

use apiserver_auth::request_info::Target;
use apiserver_cache::query::Options;
use apiserver_cache::{Entry, Listing, Selection, converted};
use apiserver_cluster::caller::{Caller, Parameters};
use apiserver_cluster::{Cluster, DEFINITIONS};
use apiserver_registry::Kind;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use keelson_objects::status::StatusError;
use serde::Serialize;
use serde_json::Value;

use super::files::{self, Moment, Readable, View, When, Window, time_text, timeline};
use super::names::{Name, is_within};
use super::shared::QUERIES;
use super::{History, definitions, rights, stored};

/// A client's clock may be ahead by this much, and its "now" is still the present.
const CLOCK_SKEW: i64 = 5_000_000;
/// A list with a limit is cut into pages of about this size. The limit's number is not kept to,
/// because each page scans the indexes.
const PAGE_BYTES: usize = 8 << 20;
/// A list without a limit is in memory as a whole. It may take the machine's memory divided by
/// this, within these bounds.
const UNPAGED_DIVISOR: usize = 16;
const MIN_UNPAGED_BYTES: usize = 16 << 20;
const MAX_UNPAGED_BYTES: usize = 1 << 30;

#[derive(Serialize)]
pub(super) struct Coverage {
    /// None: nothing is recorded yet.
    since: Option<String>,
    until: Option<String>,
    gaps: Vec<Gap>,
    /// Why nothing is recorded after `until`.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

#[derive(Serialize)]
struct Gap {
    from: String,
    to: String,
}

impl Coverage {
    pub(super) fn of(history: &History, view: &View, since: i64) -> Coverage {
        let gaps = timeline::gaps(&view.spans).filter(|(_, to)| *to >= since);
        let is_failing = history.progress.borrow().is_err();
        Coverage {
            since: view.spans.first().map(|span| time_text(span.since)),
            until: view.spans.last().map(|span| time_text(span.until)),
            gaps: gaps
                .map(|(from, to)| Gap {
                    from: time_text(from),
                    to: time_text(to),
                })
                .collect(),
            problem: is_failing
                .then(|| "recording fails; the API server's log says why".to_owned()),
        }
    }
}

impl From<&Parameters> for Name {
    fn from(parameters: &Parameters) -> Name {
        let [group, resource, namespace, name] =
            ["group", "resource", "namespace", "name"].map(|it| parameters.get(it).to_owned());
        Name {
            group,
            resource,
            namespace,
            name,
        }
    }
}

pub(super) fn time(text: &str) -> Result<i64, StatusError> {
    let time = text
        .parse::<jiff::Timestamp>()
        .map(|time| time.as_microsecond());
    time.map_err(|_| {
        StatusError::bad_request(format!(
            "invalid time {text:?}: expected one like 2026-01-02T15:04:05Z"
        ))
    })
}

pub(super) async fn moment(
    history: &Arc<History>,
    view: &Arc<View>,
    when: When,
) -> Result<Moment, StatusError> {
    history
        .read(view, move |_, view| view.moment(when))
        .await?
        .map_err(StatusError::gone)
}

/// Returns about when the store wrote a revision that the history does not record, in seconds since
/// the epoch.
///
/// That is the time of the next record, if few revisions lie between. Heartbeats take revisions
/// too, so those few are minutes at most.
pub async fn time_near(
    history: &Arc<History>,
    cluster: &Cluster,
    revision: i64,
) -> Result<Option<i64>, StatusError> {
    const MAX_REVISIONS_BETWEEN: i64 = 200;
    let view = history.view(cluster).await?;
    let next = history
        .read(&view, move |_, view| view.first_after(revision))
        .await?;
    Ok(next
        .filter(|(next, _)| next - revision <= MAX_REVISIONS_BETWEEN)
        .map(|(_, time)| time / 1_000_000))
}

pub(super) fn left_out(namespace: &str) -> String {
    format!(
        "the history no longer has the namespace {namespace} of that time: it took more space than others"
    )
}

/// Returns the end of a sentence about a value that the caller does not get.
pub(super) fn why_unknown(name: &Name) -> &'static str {
    match name.is("", "secrets") {
        true => {
            "was forgotten, or you cannot be shown to have had the right to read it then: ask a cluster administrator"
        }
        false => "was forgotten, or its key is lost",
    }
}

/// The part of a list that a request asks for.
enum Extent {
    Whole,
    /// A page that begins after this key of the store.
    PageAfter(Vec<u8>),
}

/// What the history has of a part of a list.
struct Listed {
    /// The objects, sorted by key.
    entries: Vec<Arc<Entry>>,
    /// The keys of the objects whose value the history does not have.
    forgotten: Vec<String>,
    /// Empty if nothing follows.
    continue_token: String,
}

impl Extent {
    fn of(verb: &str, options: &Options) -> Result<Extent, StatusError> {
        if verb != "list" || (options.limit <= 0 && options.continue_token.is_empty()) {
            return Ok(Extent::Whole);
        }
        let invalid =
            |error| StatusError::bad_request(format!("continue key is not valid: {error}"));
        BASE64_URL_SAFE_NO_PAD
            .decode(&options.continue_token)
            .map(Extent::PageAfter)
            .map_err(invalid)
    }

    /// Returns its part of the records, which are in the order of their keys, and the continue
    /// token for the rest.
    fn cut<'r>(&self, records: &'r [Readable]) -> (&'r [Readable], String) {
        let Extent::PageAfter(key) = self else {
            return (records, String::new());
        };
        let rest = &records[records.partition_point(|found| found.record.key[..] <= key[..])..];
        let page = &rest[..files::count_within(rest, PAGE_BYTES)];
        let last = page.last().filter(|_| page.len() < rest.len());
        (
            page,
            last.map(|last| BASE64_URL_SAFE_NO_PAD.encode(&last.record.key))
                .unwrap_or_default(),
        )
    }
}

pub struct Past {
    history: Arc<History>,
    view: Arc<View>,
    moment: Moment,
    /// The size beyond which a list without a limit is refused.
    max_list_bytes: usize,
}

impl Past {
    /// `when` is a time or a revision.
    pub async fn at(
        history: &Arc<History>,
        cluster: &Cluster,
        when: &str,
    ) -> Result<Past, StatusError> {
        let now = files::now();
        let when = match when.parse() {
            Ok(revision) => When::Revision(revision),
            Err(_) => When::Time(time(when).map(|time| {
                if time <= now + CLOCK_SKEW {
                    time.min(now)
                } else {
                    time
                }
            })?),
        };
        let view = history.view(cluster).await?;
        let machine_bytes = cluster.cache().memory().usage().machine;
        let max_list_bytes =
            (machine_bytes / UNPAGED_DIVISOR).clamp(MIN_UNPAGED_BYTES, MAX_UNPAGED_BYTES);
        Ok(Past {
            history: history.clone(),
            moment: moment(history, &view, when).await?,
            view,
            max_list_bytes,
        })
    }

    pub fn seconds(&self) -> i64 {
        self.moment.time / 1_000_000
    }

    pub fn describe(&self) -> Value {
        serde_json::json!({ "time": time_text(self.moment.time), "revision": self.moment.revision })
    }

    /// Returns all custom kinds of that time, for discovery. They have no schemas, which may take
    /// hundreds of megabytes together.
    #[keelson_process::boxed]
    pub async fn custom_kinds(&self, cluster: &Cluster) -> Result<Vec<Arc<Kind>>, StatusError> {
        let (prefix, moment) = (
            definition_kind(cluster).storage_key("", ""),
            self.moment.clone(),
        );
        let read = self.history.read(&self.view, move |history, view| {
            // Only the kinds that they define are shown, which discovery tells everybody.
            let state = moment.state(|key| is_within(key, &prefix))?;
            let records = Vec::from_iter(
                state
                    .into_values()
                    .filter_map(|found| Window::whole().admit(found)),
            );
            let mut kinds = vec![Vec::new(); records.len()];
            view.each_value(&Vec::from_iter(&records), |index, value| {
                if let Some(outline) =
                    stored::json(value).and_then(|json| definitions::without_schemas(&json).ok())
                {
                    kinds[index].extend((history.kinds_of)(&outline).into_iter().map(Arc::new));
                }
                Ok(())
            })?;
            Ok(kinds.concat())
        });
        read.await
    }

    /// Returns a custom kind as the CustomResourceDefinition with this name defined it at that
    /// time.
    async fn custom_kind(
        &self,
        cluster: &Cluster,
        name: &str,
        version: &str,
    ) -> Result<Option<Kind>, StatusError> {
        let kind = definition_kind(cluster);
        let key = kind.storage_key("", name);
        let definitions = self
            .entries(kind, key, Window::whole(), None, Extent::Whole)
            .await?
            .entries;
        let mut kinds = definitions
            .iter()
            .flat_map(|entry| (self.history.kinds_of)(&entry.to_json()));
        Ok(kinds.find(|kind| kind.version == version))
    }

    /// What a `get`, `list` or `watch` would have begun with, and warnings.
    #[keelson_process::boxed]
    pub async fn list(
        &self,
        caller: &Caller,
        (verb, target): (&str, Target<'_>),
        options: &Options,
    ) -> Result<(Listing, Vec<String>), StatusError> {
        let Target {
            group,
            version,
            resource,
            namespace,
            ..
        } = target;
        let kind = match caller.cluster.registry().served(group, version, resource) {
            Some(kind) => Some(kind),
            None => self
                .custom_kind(&caller.cluster, &format!("{resource}.{group}"), version)
                .await?
                .map(Arc::new),
        };
        let kind = kind
            .filter(|kind| kind.namespaced() || namespace.is_empty())
            .ok_or_else(StatusError::no_such_resource)?;
        if kind.is_virtual {
            return Err(StatusError::bad_request(format!(
                "{} are not stored, and so have no history",
                kind.group_resource()
            )));
        }
        let (stored, fields) = match &kind.translation {
            Some(translation) => {
                let stored = caller.cluster.registry().served(
                    translation.stored.0,
                    translation.stored.1,
                    resource,
                );
                (
                    stored.ok_or_else(StatusError::no_such_resource)?,
                    translation.selector(&options.field_selector),
                )
            }
            None => (kind.clone(), options.field_selector.clone()),
        };
        let selection = Selection::parse(&stored, namespace, &options.label_selector, &fields)?;

        // As the listener has authorized it, which takes a name from the field selector, too.
        let selected = apiserver_auth::request_info::RequestInfo::new(verb, target, options).name;
        let [group, resource, namespace, name] =
            [group, resource, namespace, &selected].map(str::to_owned);
        let mut name = Name {
            group,
            resource,
            namespace,
            name,
        };
        let scope = rights::Scope::of(caller, verb, &name).await?;
        if self.moment.left_out().contains(&name.namespace) {
            return Err(StatusError::gone(left_out(&name.namespace)));
        }
        let is_partial = name.namespace.is_empty() && kind.namespaced();
        let _turn = QUERIES.take(&caller.user).await;
        let window = scope
            .window(
                &self.history,
                &self.view,
                caller,
                (verb, &name),
                rights::Reads::Values,
            )
            .await?;
        name.name = target.name.to_owned();
        let key = self.history.names.key(&name)?;
        let is_converted = stored.converter().is_some();
        let early_selection = (!is_converted).then(|| selection.clone());
        let Listed {
            mut entries,
            forgotten,
            continue_token,
        } = self
            .entries(
                stored.clone(),
                key,
                window,
                early_selection,
                Extent::of(verb, options)?,
            )
            .await?;
        if is_converted {
            converted::all(&stored, &mut entries).await?;
            entries.retain(|entry| selection.matches(entry));
        }
        let forgotten = forgotten
            .iter()
            .filter(|key| selected.is_empty() || key.rsplit('/').next() == Some(&*selected));
        let warnings = forgotten
            .take(10)
            .map(|key| format!("{key} is left out: its value {}", why_unknown(&name)))
            .chain(
                self.moment
                    .left_out()
                    .iter()
                    .filter(|_| is_partial)
                    .take(10)
                    .map(|namespace| left_out(namespace)),
            )
            .collect();
        let listing = Listing {
            kind: stored,
            entries,
            revision: self.moment.revision,
            continue_token,
            remaining: None,
        };
        Ok((
            kind.translation
                .as_ref()
                .into_iter()
                .fold(listing, |listing, it| listing.translated(&kind, it)),
            warnings,
        ))
    }

    async fn entries(
        &self,
        kind: Arc<Kind>,
        key: String,
        window: Window,
        selection: Option<Selection>,
        extent: Extent,
    ) -> Result<Listed, StatusError> {
        let (moment, max_bytes) = (self.moment.clone(), self.max_list_bytes);
        let read = self.history.read(&self.view, move |_, view| {
            let state = moment.state(|own| is_within(own, &key))?;
            let state: Vec<_> = state
                .into_values()
                .filter_map(|found| window.admit(found))
                .collect();
            let (records, continue_token) = extent.cut(&state);
            let records = Vec::from_iter(records);
            let relative = |index: usize| {
                String::from_utf8_lossy(&records[index].record.key[kind.storage_prefix.len()..])
            };
            let (mut entries, mut is_known, mut bytes) =
                (Vec::new(), vec![false; records.len()], 0);
            view.each_value(&records, |index, value| {
                let Ok(entry) = apiserver_cache::decode(
                    &kind,
                    &relative(index),
                    value,
                    records[index].record.revision,
                ) else {
                    return Ok(());
                };
                is_known[index] = true;
                if selection
                    .as_ref()
                    .is_none_or(|selection| selection.matches(&entry))
                {
                    bytes += value.len();
                    entries.push(Arc::new(entry));
                }
                if bytes > max_bytes {
                    let mebibytes = max_bytes >> 20;
                    let advice =
                        "name a namespace, use a selector, or list with a limit as kubectl does";
                    let message = format!("the list is larger than {mebibytes} MiB: {advice}");
                    return Err(io::Error::new(io::ErrorKind::OutOfMemory, message));
                }
                Ok(())
            })?;
            entries.sort_unstable_by(|left, right| left.key().cmp(right.key()));
            let forgotten = (0..records.len()).filter(|index| !is_known[*index]);
            let forgotten = forgotten
                .map(|index| relative(index).into_owned())
                .collect();
            Ok(Listed {
                entries,
                forgotten,
                continue_token,
            })
        });
        read.await
    }
}

fn definition_kind(cluster: &Cluster) -> Arc<Kind> {
    cluster
        .registry()
        .served_resource(DEFINITIONS.group, DEFINITIONS.resource)
        .expect("a built-in kind")
}
