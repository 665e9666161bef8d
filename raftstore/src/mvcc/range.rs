//! Reading ranges of keys, at the newest revision or at any that is not compacted.

use std::cmp::Ordering;

use bytes::Bytes;
use keelson_grpc::etcdserverpb::range_request::{SortOrder, SortTarget};
use keelson_grpc::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use keelson_grpc::mvccpb::KeyValue;
use keelson_grpc::paging;

use super::index::{Keys, Seen};
use super::{State, Values};
use crate::disk;
use crate::rejection::Rejection;

/// Responses up to about this size are made without a thought to memory; a watch is cut into
/// responses of it.
pub const MAX_RESPONSE_HINT: usize = 1 << 20;

/// Why there is no response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Refused(#[from] Rejection),
    #[error(transparent)]
    Disk(#[from] disk::Error),
}

/// The keys that a request speaks of.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum KeyRange {
    One(Bytes),
    /// From the first on, before the second.
    Span(Bytes, Bytes),
    From(Bytes),
}

impl KeyRange {
    /// As etcd reads the pair: no end is the one key, an end of one zero byte is no end at all.
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        match range_end.as_ref() {
            [] => Self::One(key),
            [0] => Self::From(key),
            _ => Self::Span(key, range_end),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Span(start, end) => key >= start.as_ref() && key < end.as_ref(),
            Self::From(start) => key >= start.as_ref(),
        }
    }

    /// The keys of the index that lie in the range.
    pub fn keys(&self, state: &State) -> Keys {
        match self {
            Self::One(key) => Keys::One(state.keys.get(key)),
            Self::Span(start, end) => state.keys.span(start.clone(), Some(end.clone())),
            Self::From(start) => state.keys.span(start.clone(), None),
        }
    }
}

/// Serves a range request from a view. `values` may know more than the view's database: the
/// writer's does.
pub fn range(
    state: &State,
    values: &impl Values,
    request: &RangeRequest,
) -> Result<RangeResponse, Error> {
    let now = state.revision;
    // The newest, within a transaction also what it has changed itself.
    let at = if request.revision <= 0 {
        values.horizon()
    } else {
        request.revision
    };
    if request.revision > now {
        return Err(Rejection::FutureRevision.into());
    }
    if at < state.compacted {
        return Err(Rejection::Compacted.into());
    }
    let header = ResponseHeader {
        revision: now,
        ..Default::default()
    };
    let keys = KeyRange::new(request.key.clone(), request.range_end.clone()).keys(state);
    let alive = keys
        .iter()
        .filter_map(|indexed| indexed.at(at).map(|seen| (indexed, seen)));
    if request.count_only {
        let count = alive.count() as i64;
        if state.keys.is_trimmed_beyond(at) {
            return Err(overtaken(state, at));
        }
        return Ok(RangeResponse {
            header: Some(header),
            count,
            ..Default::default()
        });
    }

    let plan = Plan::of(request);
    let mut count = 0;
    let mut kvs = Vec::new();
    let (mut bytes, mut is_page_full) = (0, false);
    for (indexed, seen) in alive {
        if bytes >= plan.page_bytes {
            is_page_full = true;
            break;
        }
        count += 1;
        // One more than the limit shows that there is more.
        if plan.stops_early && plan.limit > 0 && kvs.len() as i64 > plan.limit {
            continue;
        }
        let kv = match seen.described(indexed.key()) {
            Some(kv) if !plan.needs_values || !plan.admits(&kv) => kv,
            _ => match values.value(seen.revision)? {
                Some(kv) if plan.needs_values => kv,
                // The record's own key is a slice of it, and would keep the value in memory.
                Some(kv) => KeyValue {
                    key: indexed.key().clone(),
                    value: Bytes::new(),
                    ..kv
                },
                None => return Err(missing(state, at)),
            },
        };
        if plan.admits(&kv) {
            bytes += paging::weight(&kv);
            kvs.push(kv);
        }
    }
    if let Some(compare) = plan.compare {
        kvs.sort_by(|one, other| {
            let order = compare(one, other);
            if plan.descending {
                order.reverse()
            } else {
                order
            }
        });
    }
    let is_over_limit = plan.limit > 0 && kvs.len() as i64 > plan.limit;
    if is_over_limit {
        kvs.truncate(plan.limit as usize);
    }
    if plan.defers_values {
        for kv in &mut kvs {
            let seen = state.keys.get(&kv.key).and_then(|indexed| indexed.at(at));
            let record = seen
                .map(|seen| values.value(seen.revision))
                .transpose()?
                .flatten();
            *kv = record.ok_or_else(|| missing(state, at))?;
        }
    }
    if state.keys.is_trimmed_beyond(at) {
        return Err(overtaken(state, at));
    }
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
    }
    Ok(RangeResponse {
        header: Some(header),
        kvs,
        more: is_over_limit || is_page_full,
        count,
    })
}

/// What the view had is gone: it was compacted after the view was taken. Whoever wanted the newest
/// asks the next view.
fn overtaken(state: &State, at: i64) -> Error {
    tracing::debug!(
        at,
        revision = state.revision,
        "a read was overtaken by a compaction"
    );
    Rejection::Compacted.into()
}

/// A record that the index has at this revision is not in the database.
pub(super) fn missing(state: &State, at: i64) -> Error {
    match state.keys.is_trimmed_beyond(at) {
        true => overtaken(state, at),
        false => disk::Error::Damaged {
            path: "the state".into(),
            what: "a record is missing",
        }
        .into(),
    }
}

impl Seen {
    /// All but the value, where the index alone knows it.
    pub fn described(&self, key: &Bytes) -> Option<KeyValue> {
        self.newest.map(|newest| KeyValue {
            key: key.clone(),
            create_revision: newest.create,
            mod_revision: newest.revision.main,
            version: newest.version,
            value: Bytes::new(),
            lease: newest.lease,
        })
    }
}

type Compare = fn(&KeyValue, &KeyValue) -> Ordering;

/// What a request asks for beyond its keys.
struct Plan<'a> {
    request: &'a RangeRequest,
    compare: Option<Compare>,
    descending: bool,
    /// The most pairs in the response, or 0 for any number.
    limit: i64,
    /// The reading ends with the pair that reaches this size.
    page_bytes: usize,
    /// Each pair's value is read when its key is found.
    needs_values: bool,
    /// Values are read last, and only for the pairs that are left after the order and the limit.
    defers_values: bool,
    /// The limit ends the reading: without an order and filters. As in etcd, a target without an
    /// order then sorts only what was read.
    stops_early: bool,
}

impl<'a> Plan<'a> {
    fn of(request: &'a RangeRequest) -> Self {
        let target = request.sort_target();
        let descending = request.sort_order() == SortOrder::Descend;
        // A target without an order means ascending; keys are ascending anyway.
        let compare: Option<Compare> = match target {
            SortTarget::Key if descending => Some(|one, other| one.key.cmp(&other.key)),
            SortTarget::Key => None,
            SortTarget::Version => Some(|one, other| one.version.cmp(&other.version)),
            SortTarget::Create => {
                Some(|one, other| one.create_revision.cmp(&other.create_revision))
            }
            SortTarget::Mod => Some(|one, other| one.mod_revision.cmp(&other.mod_revision)),
            SortTarget::Value => Some(|one, other| one.value.cmp(&other.value)),
        };
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        let stops_early = request.sort_order() == SortOrder::None && filters == [0; 4];
        let is_paged = request.page_bytes > 0 && stops_early && compare.is_none();
        let defers_values =
            !stops_early && request.limit > 0 && !request.keys_only && target != SortTarget::Value;
        Self {
            compare,
            descending,
            limit: if is_paged { 0 } else { request.limit },
            page_bytes: if is_paged {
                request.page_bytes as usize
            } else {
                usize::MAX
            },
            needs_values: !request.keys_only && !defers_values || target == SortTarget::Value,
            defers_values,
            stops_early,
            request,
        }
    }

    fn admits(&self, kv: &KeyValue) -> bool {
        let request = self.request;
        let within = |value: i64, min: i64, max: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(
            kv.mod_revision,
            request.min_mod_revision,
            request.max_mod_revision,
        ) && within(
            kv.create_revision,
            request.min_create_revision,
            request.max_create_revision,
        )
    }
}
