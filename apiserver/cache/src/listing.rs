//! Lists: which snapshot is read, which entries are in the page, and what the page says about
//! itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use apiserver_registry::Kind;
use apiserver_storage::{Error, Store};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use keelson_grpc::mvccpb::KeyValue;
use keelson_objects::status::StatusError;

use super::kind_cache::KindCache;
use super::token::Token;
use super::{Cache, Entry, Selection, Snapshot, converted, token};
use crate::query::Options;

/// A page of a list. The entries are shared with the cache.
pub struct Listing {
    pub kind: Arc<Kind>,
    pub entries: Vec<Arc<Entry>>,
    pub revision: i64,
    /// Empty: this is the last page.
    pub continue_token: String,
    pub remaining: Option<usize>,
}

impl Listing {
    /// Everything up to the first item, and everything after the last, of the list in JSON.
    pub fn envelope(&self) -> (String, &'static str) {
        let mut head = format!(
            r#"{{"kind":"{}","apiVersion":"{}","metadata":{{"resourceVersion":"{}""#,
            self.kind.list_kind,
            self.kind.api_version(),
            self.revision
        );
        // Clients that page through custom objects look for an empty token.
        if !self.continue_token.is_empty() || self.kind.form.is_some() {
            head.push_str(&format!(r#","continue":"{}""#, self.continue_token));
        }
        if let Some(remaining) = self.remaining.filter(|remaining| *remaining > 0) {
            head.push_str(&format!(r#","remainingItemCount":{remaining}"#));
        }
        head.push_str(r#"},"items":["#);
        (head, "]}\n")
    }

    /// An item of the list in JSON, behind the brace that opens it: the list tells what it is of.
    pub fn to_item(&self, entry: &Entry) -> Bytes {
        let mut json = entry.to_json();
        json.advance(self.left_out());
        json
    }

    fn left_out(&self) -> usize {
        // Upstream's custom objects say what they are of themselves too, and clients rely on that.
        if self.kind.form.is_some() {
            1
        } else {
            self.kind.opening.len()
        }
    }

    pub fn json_length(&self) -> usize {
        let (head, tail) = self.envelope();
        let items: usize = self
            .entries
            .iter()
            .map(|entry| entry.json_length() - self.left_out() + 2)
            .sum();
        head.len() + items.saturating_sub(usize::from(!self.entries.is_empty())) + tail.len()
    }

    /// The list in JSON as one buffer.
    pub fn json(&self) -> Bytes {
        let (head, tail) = self.envelope();
        let mut whole = BytesMut::with_capacity(self.json_length());
        whole.put_slice(head.as_bytes());
        for (index, entry) in self.entries.iter().enumerate() {
            if index > 0 {
                whole.put_u8(b',');
            }
            whole.put_u8(b'{');
            whole.put_slice(&self.to_item(entry));
        }
        whole.put_slice(tail.as_bytes());
        whole.freeze()
    }
}

/// What resourceVersion and resourceVersionMatch ask for.
enum State {
    Consistent,
    Any,
    NotOlderThan(i64),
    Exact(i64),
}

impl Cache {
    #[keelson_process::boxed]
    pub async fn list(
        &self,
        store: &Store,
        kind: &Arc<Kind>,
        selection: &Selection,
        options: &Options,
    ) -> Result<Listing, StatusError> {
        let token = match options.continue_token.as_str() {
            "" => None,
            text => Some(Token::decode(text)?),
        };
        let state = state(options, token.as_ref())?;
        let (snapshot, revision) = match state {
            State::Consistent => {
                self.caught_up(store).await?;
                self.newest(kind)
            }
            State::Any => self.newest(kind),
            State::NotOlderThan(revision) => {
                self.reached(revision).await?;
                self.newest(kind)
            }
            State::Exact(revision) => {
                self.reached(revision).await?;
                let snapshot = self.exact(store, kind, revision).await.map_err(|error| {
                    match (&error, &token) {
                        (Error::Refused { .. }, Some(token)) if error.is_compacted() => {
                            token::expired(&token.start)
                        }
                        (Error::Refused { .. }, None) if error.is_compacted() => {
                            StatusError::expired(format!(
                                "The resourceVersion for the provided list is too old: {revision}"
                            ))
                        }
                        _ => error.into(),
                    }
                })?;
                (snapshot, revision)
            }
        };
        snapshot.require_selection(kind, selection)?;
        let start = token.as_ref().map(|token| token.start.as_str());
        if kind.converter().is_some() && !selection.is_everything() {
            // Selectors speak of the converted objects.
            let mut wide = selection.clone();
            wide.widen();
            let mut candidates: Vec<_> = snapshot
                .range(&wide.namespace, start)
                .filter(|entry| wide.matches(entry))
                .cloned()
                .collect();
            converted::all(kind, &mut candidates).await?;
        }
        let mut listing = self.page(kind, selection, options, start, &snapshot, revision);
        converted::all(kind, &mut listing.entries).await?;
        Ok(listing)
    }

    /// The present snapshot and the revision that a list of it carries.
    fn newest(&self, kind: &Kind) -> (Arc<Snapshot>, i64) {
        // The revision first: the snapshot then holds all of its kind up to it, or is newer itself.
        let revision = self.revision();
        let snapshot = self.snapshot(kind);
        let revision = revision.max(snapshot.revision);
        (snapshot, revision)
    }

    fn page(
        &self,
        kind: &Arc<Kind>,
        selection: &Selection,
        options: &Options,
        start: Option<&str>,
        snapshot: &Arc<Snapshot>,
        revision: i64,
    ) -> Listing {
        let limit = usize::try_from(options.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX);
        let (max_bytes, mut bytes) = (options.page_bytes.unwrap_or(usize::MAX), 0);
        let mut entries = Vec::new();
        let mut more = false;
        let mut remaining = None;
        if let Some(key) = selection.single_key(kind) {
            entries.extend(snapshot.get(&key).filter(|entry| selection.matches(entry)));
        } else {
            let mut range = snapshot.range(&selection.namespace, start);
            for entry in &mut range {
                if !selection.matches(entry) {
                    continue;
                }
                bytes += entry.json_length();
                if entries.len() == limit || (bytes > max_bytes && !entries.is_empty()) {
                    more = true;
                    break;
                }
                entries.push(entry.clone());
            }
            if more && selection.is_everything() {
                remaining = Some(range.count() + 1);
            }
        }
        let mut continue_token = String::new();
        if more && let Some(last) = entries.last() {
            continue_token = Token::after(revision, last.key()).encode();
            self.of(kind).keep(snapshot, revision);
        }
        Listing {
            kind: kind.clone(),
            entries,
            revision,
            continue_token,
            remaining,
        }
    }

    /// The state at an exact revision: the present one, a kept one, or the store's history.
    #[keelson_process::boxed]
    async fn exact(
        &self,
        store: &Store,
        kind: &Arc<Kind>,
        revision: i64,
    ) -> Result<Arc<Snapshot>, Error> {
        // A token expires with the store's history, whichever server is asked and whatever that
        // still holds.
        if revision < self.compacted.load(Ordering::Relaxed) {
            return historic(store, &self.of(kind), revision)
                .await
                .map(Arc::new);
        }
        let (present, present_revision) = self.newest(kind);
        if present_revision == revision
            || present.revision <= revision && revision <= present_revision
        {
            return Ok(present);
        }
        if let Some(kept) = self.of(kind).kept(revision) {
            return Ok(kept);
        }
        let snapshot = Arc::new(historic(store, &self.of(kind), revision).await?);
        self.of(kind).keep(&snapshot, revision);
        Ok(snapshot)
    }
}

fn state(options: &Options, token: Option<&Token>) -> Result<State, StatusError> {
    let given = &options.resource_version;
    let parse = |text: &str| {
        text.parse::<i64>()
            .ok()
            .filter(|revision| *revision >= 0)
            .ok_or_else(|| StatusError::bad_request(format!("invalid resource version: {text:?}")))
    };
    if let Some(token) = token {
        if !given.is_empty() && given != "0" {
            return Err(StatusError::bad_request(
                "specifying resource version is not allowed when using continue",
            ));
        }
        return Ok(if token.revision == -1 {
            State::Consistent
        } else {
            State::Exact(token.revision)
        });
    }
    match (given.as_str(), options.resource_version_match.as_str()) {
        ("", _) => Ok(State::Consistent),
        (text, "Exact") => Ok(State::Exact(parse(text)?)),
        ("0", _) => Ok(State::Any),
        (text, "NotOlderThan") => Ok(State::NotOlderThan(parse(text)?)),
        (text, _) if options.limit > 0 => Ok(State::Exact(parse(text)?)),
        (text, _) => Ok(State::NotOlderThan(parse(text)?)),
    }
}

/// Reads a kind from the store's history. The objects that have not changed since then are shared
/// with the cache.
#[keelson_process::boxed]
async fn historic(store: &Store, cached: &KindCache, revision: i64) -> Result<Snapshot, Error> {
    let (kind, present) = (&cached.kind, cached.current());
    let mut snapshot = Snapshot {
        revision,
        ..Snapshot::default()
    };
    let take = |pair: KeyValue| {
        let key = std::str::from_utf8(&pair.key)
            .ok()
            .and_then(|key| key.strip_prefix(&*kind.storage_prefix));
        let Some(key) = key else { return };
        let unchanged = present
            .get(key)
            .filter(|entry| entry.revision() == pair.mod_revision);
        let read = || {
            snapshot
                .read(kind, key, &pair.value, pair.mod_revision)
                .map(|entry| cached.admit(entry))
        };
        if let Some(entry) = unchanged.or_else(read) {
            snapshot.insert(entry);
        }
    };
    store
        .pages_with_prefix(&kind.storage_prefix, revision)
        .for_each(take)
        .await?;
    Ok(snapshot)
}
