//! Applying committed commands: the one place where the state changes.
//!
//! A writer works on its own view. [`Writer::finish`] writes what was changed since the last time
//! as one batch and hands out the new view with the changes that watches want to see; until then
//! nobody sees any of it.

use std::sync::Arc;

use bytes::Bytes;
use keelson_grpc::etcdserverpb::alarm_request::AlarmAction;
use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::response_op::Response;
use keelson_grpc::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use keelson_grpc::mvccpb::event::EventType;
use keelson_grpc::mvccpb::{Event, KeyValue};
use keelson_grpc::raft as wire;
use keelson_grpc::raft::command::Change as Command;
use keelson_grpc::raft::outcome::Result as Outcome;
use prost::Message as _;

use super::compaction::Removal;
use super::layout::EMPTY;
use super::load::Loaded;
use super::range::{Error, range};
use super::txn::{Path, branch};
use super::{Digest, Key, KeyRange, Lease, Newest, Revision, State, Values};
use crate::disk::{self, Batch};
use crate::rejection::Rejection;

/// All changes of one revision, in their order.
#[derive(Debug)]
pub struct Change {
    pub revision: i64,
    pub events: Vec<ChangeEvent>,
}

/// One key's change. `event.prev_kv` is there if the writer was asked for it; `previous` says where
/// it was.
#[derive(Clone, Debug)]
pub struct ChangeEvent {
    pub event: Event,
    pub previous: Option<Revision>,
}

/// What [`Writer::finish`] made visible.
pub struct Committed {
    pub state: State,
    pub changes: Vec<Arc<Change>>,
}

pub struct Writer {
    state: State,
    /// The digest of the state, including the current batch. None if the state was loaded without a
    /// digest.
    digest: Option<Digest>,
    batch: Batch,
    /// Records that are in the batch and not yet in the database, in the order of their revisions.
    fresh: Vec<(Revision, KeyValue)>,
    changes: Vec<Arc<Change>>,
    /// Events carry the key's previous value.
    pub with_previous: bool,
    previous_bytes: usize,
}

/// One command's changes so far.
struct Transaction {
    main: i64,
    events: Vec<ChangeEvent>,
}

impl Transaction {
    fn next(&self) -> Revision {
        Revision {
            main: self.main,
            sub: self.events.len() as u32,
        }
    }
}

impl Values for Writer {
    /// A transaction sees what it has changed itself.
    fn horizon(&self) -> i64 {
        i64::MAX
    }

    fn value(&self, revision: Revision) -> disk::Result<Option<KeyValue>> {
        match self
            .fresh
            .binary_search_by_key(&revision, |(revision, _)| *revision)
        {
            Ok(index) => Ok(Some(self.fresh[index].1.clone())),
            Err(_) => self.state.value(revision),
        }
    }
}

impl Writer {
    pub fn new(state: State) -> Self {
        Self {
            state,
            digest: None,
            batch: Batch::default(),
            fresh: Vec::new(),
            changes: Vec::new(),
            with_previous: false,
            previous_bytes: 0,
        }
    }

    /// Loads and checks the database, and keeps its digest from now on.
    pub(crate) fn open(storage: Arc<dyn disk::Storage>) -> disk::Result<Self> {
        let Loaded {
            state,
            digest,
            is_stated,
        } = State::load_verified(storage)?;
        let mut writer = Self {
            digest: Some(digest),
            ..Self::new(state)
        };
        if !is_stated && digest.records > 0 {
            writer.finish()?;
            writer.state.storage.sync()?;
        }
        Ok(writer)
    }

    pub(crate) fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// Goes on with a copy of the database.
    pub(crate) fn move_to(&mut self, storage: Arc<dyn disk::Storage>) {
        self.state.storage = storage;
    }

    /// Applies a step of a compaction: forgets revisions that nobody can ask for any more.
    pub(crate) fn remove(&mut self, removal: Removal) {
        for (key, last) in removal.trimmed {
            self.state.keys.trim(&key, last, removal.target);
        }
        self.state.live_bytes = self.state.live_bytes.saturating_sub(removal.bytes);
        self.batch.append(removal.batch);
        if let Some(digest) = &mut self.digest {
            *digest -= removal.digest;
        }
    }

    /// The names and the alarms of all members go: they were another cluster's.
    pub(crate) fn forget_members(&mut self) {
        for (member, alarm) in std::mem::take(&mut self.state.alarms) {
            self.store(Key::Alarm(member, alarm), Some(&[]), None);
        }
        for (id, member) in std::mem::take(&mut self.state.members) {
            self.store(Key::Member(id), Some(&member.encode_to_vec()), None);
        }
    }

    /// Every change of a record goes through here, so that the digest follows it.
    fn store(&mut self, key: Key, old: Option<&[u8]>, new: Option<Bytes>) {
        let key = key.encode();
        if let Some(digest) = &mut self.digest {
            old.into_iter()
                .for_each(|old| *digest -= Digest::of(&key, old));
            new.iter().for_each(|new| *digest += Digest::of(&key, new));
        }
        match new {
            Some(new) => self.batch.put(key, new),
            None => self.batch.remove(key),
        }
    }

    /// The view with everything that was applied, also what is not yet visible.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Applies one command of the log. An error is one of the disk: this member cannot go on.
    pub fn apply(&mut self, command: &wire::Command) -> disk::Result<wire::Outcome> {
        let result = match command.change.as_ref() {
            Some(Command::Put(put)) => self.put_alone(put),
            Some(Command::DeleteRange(delete)) => self.delete_alone(delete),
            Some(Command::Txn(txn)) => self.txn(txn),
            Some(Command::Compaction(compaction)) => self.compaction(compaction),
            Some(Command::LeaseGrant(grant)) => self.lease_grant(grant),
            Some(Command::LeaseRevoke(revoke)) => self.lease_revoke(revoke),
            Some(Command::Alarm(alarm)) => Ok(self.alarm(alarm)),
            Some(Command::Member(member)) => Ok(self.member(member)),
            // A command of a later version: what it means is unknown here, and guessing would part
            // the members.
            None => Ok(Outcome::Rejection(Rejection::Corrupt.into())),
        };
        let result = match result {
            Ok(result) => result,
            Err(Error::Refused(rejection)) => Outcome::Rejection(rejection.into()),
            Err(Error::Disk(error)) => return Err(error),
        };
        Ok(wire::Outcome {
            result: Some(result),
        })
    }

    pub fn applied(&mut self, log_id: wire::LogId) {
        self.state.position.applied = Some(log_id);
    }

    pub fn membership(&mut self, membership: wire::StoredMembership) {
        let old = self.state.position.membership.encode_to_vec();
        self.store(
            Key::Membership,
            Some(&old),
            Some(membership.encode_to_vec().into()),
        );
        self.state.position.membership = Arc::new(membership);
    }

    /// Goes on from a higher revision, in a member that does not run.
    pub(crate) fn bump_revision(&mut self, by: i64, marks_compacted: bool) {
        self.state.revision += by;
        if marks_compacted {
            self.state.compacted = self.state.revision;
        }
    }

    /// Writes what was applied since the last time and makes it visible.
    pub fn finish(&mut self) -> disk::Result<Committed> {
        self.batch
            .put(Key::Head.encode(), Digest::head(self.digest, &self.state));
        self.state.storage.write(std::mem::take(&mut self.batch))?;
        self.fresh.clear();
        self.previous_bytes = 0;
        Ok(Committed {
            state: self.state.clone(),
            changes: std::mem::take(&mut self.changes),
        })
    }

    /// The size of the previous values that the events since the last [`finish`](Self::finish)
    /// hold.
    pub fn previous_bytes(&self) -> usize {
        self.previous_bytes
    }

    /// Another state takes the place of this one: a snapshot was installed.
    pub fn replace(&mut self, state: State) {
        self.state = state;
        self.digest = None;
        self.batch = Batch::default();
        self.fresh.clear();
        self.changes.clear();
    }

    /// The key as it is now, if it is there.
    pub fn newest(&self, key: &[u8]) -> Option<Newest> {
        self.state
            .keys
            .get(key)
            .map(|indexed| indexed.newest())
            .filter(Newest::is_alive)
    }

    fn begin(&self) -> Transaction {
        Transaction {
            main: self.state.revision + 1,
            events: Vec::new(),
        }
    }

    /// A transaction that changed nothing leaves the revision as it is.
    fn commit(&mut self, transaction: Transaction) {
        if transaction.events.is_empty() {
            return;
        }
        self.state.revision = transaction.main;
        self.changes.push(Arc::new(Change {
            revision: transaction.main,
            events: transaction.events,
        }));
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            revision: self.state.revision,
            ..Default::default()
        })
    }

    fn put_alone(&mut self, put: &PutRequest) -> Result<Outcome, Error> {
        // Alone, the lease is looked for first; in a transaction, the key is: see `Path::check`.
        if put.lease != 0 && !self.state.leases.contains_key(&put.lease) {
            return Err(Rejection::LeaseNotFound.into());
        }
        if (put.ignore_value || put.ignore_lease) && self.newest(&put.key).is_none() {
            return Err(Rejection::KeyNotFound.into());
        }
        let mut transaction = self.begin();
        let mut response = self.put(&mut transaction, put)?;
        self.commit(transaction);
        response.header = self.header();
        Ok(Outcome::Put(response))
    }

    fn delete_alone(&mut self, delete: &DeleteRangeRequest) -> Result<Outcome, Error> {
        let mut transaction = self.begin();
        let mut response = self.delete_range(&mut transaction, delete)?;
        self.commit(transaction);
        response.header = self.header();
        Ok(Outcome::DeleteRange(response))
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<Outcome, Error> {
        let path = Path::choose(&self.state, self, txn)?;
        path.check(&self.state, self, txn)?;
        let mut transaction = self.begin();
        let mut response = self.follow(&mut transaction, txn, &path)?;
        self.commit(transaction);
        response.header = self.header();
        Ok(Outcome::Txn(response))
    }

    fn follow(
        &mut self,
        transaction: &mut Transaction,
        txn: &TxnRequest,
        path: &Path,
    ) -> Result<TxnResponse, Error> {
        let mut nested = path.nested.iter();
        let operations = branch(txn, path.succeeded);
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            let response = match &operation.request {
                Some(Request::RequestRange(request)) => {
                    let mut response = range(&self.state, self, request)?;
                    response.header = Some(header_within(transaction));
                    Some(Response::ResponseRange(response))
                }
                Some(Request::RequestPut(put)) => {
                    Some(Response::ResponsePut(self.put(transaction, put)?))
                }
                Some(Request::RequestDeleteRange(delete)) => Some(Response::ResponseDeleteRange(
                    self.delete_range(transaction, delete)?,
                )),
                Some(Request::RequestTxn(txn)) => match nested.next() {
                    Some(path) => Some(Response::ResponseTxn(self.follow(
                        transaction,
                        txn,
                        path,
                    )?)),
                    None => None,
                },
                None => None,
            };
            responses.push(ResponseOp { response });
        }
        // As in etcd, only the outermost header tells a revision, which the caller fills in.
        Ok(TxnResponse {
            header: Some(ResponseHeader::default()),
            succeeded: path.succeeded,
            responses,
        })
    }

    fn put(
        &mut self,
        transaction: &mut Transaction,
        put: &PutRequest,
    ) -> Result<PutResponse, Error> {
        let indexed = self.state.keys.get(&put.key);
        let old = indexed
            .as_ref()
            .map(|indexed| indexed.newest())
            .filter(Newest::is_alive);
        let previous = match old {
            Some(old) if put.prev_kv || put.ignore_value || self.with_previous => {
                self.value(old.revision)?
            }
            _ => None,
        };
        let value = match &previous {
            Some(previous) if put.ignore_value => previous.value.clone(),
            _ => put.value.clone(),
        };
        let old_lease = old.map_or(0, |old| old.lease);
        let lease = if put.ignore_lease {
            old_lease
        } else {
            put.lease
        };
        let revision = transaction.next();
        let newest = Newest {
            revision,
            create: old.map_or(revision.main, |old| old.create),
            version: old.map_or(0, |old| old.version) + 1,
            lease,
        };
        let key = match indexed {
            Some(indexed) => {
                indexed.push(newest);
                indexed.key().clone()
            }
            None => self.state.keys.insert(&put.key, newest),
        };
        let kv = KeyValue {
            key: key.clone(),
            create_revision: newest.create,
            mod_revision: revision.main,
            version: newest.version,
            value,
            lease,
        };
        self.keep(revision, &kv);
        if old_lease != lease {
            self.detach(old_lease, &key);
            self.attach(lease, key);
        }
        let prev_kv = if put.prev_kv { previous.clone() } else { None };
        let event = Event {
            r#type: EventType::Put as i32,
            kv: Some(kv),
            prev_kv: self.previous_for_event(&previous),
        };
        transaction.events.push(ChangeEvent {
            event,
            previous: old.map(|old| old.revision),
        });
        Ok(PutResponse {
            header: Some(header_within(transaction)),
            prev_kv,
        })
    }

    fn delete_range(
        &mut self,
        transaction: &mut Transaction,
        delete: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        let keys = KeyRange::new(delete.key.clone(), delete.range_end.clone()).keys(&self.state);
        let doomed: Vec<(Bytes, Newest)> = keys
            .iter()
            .map(|indexed| (indexed.key().clone(), indexed.newest()))
            .filter(|(_, newest)| newest.is_alive())
            .collect();
        let mut prev_kvs = Vec::new();
        let deleted = doomed.len() as i64;
        for (key, old) in doomed {
            let previous = self.delete(transaction, key, old, delete.prev_kv)?;
            if delete.prev_kv {
                prev_kvs.extend(previous);
            }
        }
        Ok(DeleteRangeResponse {
            header: Some(header_within(transaction)),
            deleted,
            prev_kvs,
        })
    }

    fn delete(
        &mut self,
        transaction: &mut Transaction,
        key: Bytes,
        old: Newest,
        wants_previous: bool,
    ) -> Result<Option<KeyValue>, Error> {
        let previous = if wants_previous || self.with_previous {
            self.value(old.revision)?
        } else {
            None
        };
        let revision = transaction.next();
        if let Some(indexed) = self.state.keys.get(&key) {
            indexed.push(Newest {
                revision,
                create: 0,
                version: 0,
                lease: 0,
            });
        }
        self.detach(old.lease, &key);
        let kv = KeyValue {
            key,
            mod_revision: revision.main,
            ..Default::default()
        };
        self.keep(revision, &kv);
        let event = Event {
            r#type: EventType::Delete as i32,
            kv: Some(kv),
            prev_kv: self.previous_for_event(&previous),
        };
        transaction.events.push(ChangeEvent {
            event,
            previous: Some(old.revision),
        });
        Ok(previous)
    }

    fn previous_for_event(&mut self, previous: &Option<KeyValue>) -> Option<KeyValue> {
        let previous = previous.as_ref().filter(|_| self.with_previous)?;
        self.previous_bytes += previous.value.len();
        Some(previous.clone())
    }

    fn keep(&mut self, revision: Revision, kv: &KeyValue) {
        let record = kv.encode_to_vec();
        self.state.live_bytes += record.len() as u64;
        self.store(Key::Record(revision), None, Some(record.into()));
        self.fresh.push((revision, kv.clone()));
    }

    fn attach(&mut self, lease: i64, key: Bytes) {
        if let Some(lease) = self.state.leases.get_mut(&lease) {
            lease.keys.insert(key);
        }
    }

    fn detach(&mut self, lease: i64, key: &Bytes) {
        if let Some(lease) = self.state.leases.get_mut(&lease) {
            lease.keys.remove(key);
        }
    }

    fn compaction(&mut self, request: &CompactionRequest) -> Result<Outcome, Error> {
        if request.revision <= self.state.compacted {
            return Err(Rejection::Compacted.into());
        }
        if request.revision > self.state.revision {
            return Err(Rejection::FutureRevision.into());
        }
        self.state.compacted = request.revision;
        Ok(Outcome::Compaction(CompactionResponse {
            header: self.header(),
        }))
    }

    fn lease_grant(&mut self, grant: &LeaseGrantRequest) -> Result<Outcome, Error> {
        if self.state.leases.contains_key(&grant.id) {
            return Err(Rejection::LeaseExists.into());
        }
        self.store(
            Key::Lease(grant.id),
            None,
            Some(grant.encode_to_vec().into()),
        );
        let lease = Lease {
            ttl: grant.ttl,
            granted: self.state.applied_index(),
            ..Default::default()
        };
        self.state.leases.insert(grant.id, lease);
        let response = LeaseGrantResponse {
            header: self.header(),
            id: grant.id,
            ttl: grant.ttl,
            error: String::new(),
        };
        Ok(Outcome::LeaseGrant(response))
    }

    fn lease_revoke(&mut self, revoke: &LeaseRevokeRequest) -> Result<Outcome, Error> {
        let lease = self
            .state
            .leases
            .remove(&revoke.id)
            .ok_or(Rejection::LeaseNotFound)?;
        let grant = LeaseGrantRequest {
            id: revoke.id,
            ttl: lease.ttl,
        };
        self.store(Key::Lease(revoke.id), Some(&grant.encode_to_vec()), None);
        let mut transaction = self.begin();
        for key in lease.keys {
            if let Some(old) = self.newest(&key) {
                self.delete(&mut transaction, key, old, false)?;
            }
        }
        self.commit(transaction);
        Ok(Outcome::LeaseRevoke(LeaseRevokeResponse {
            header: self.header(),
        }))
    }

    fn alarm(&mut self, request: &AlarmRequest) -> Outcome {
        let mut alarms = Vec::new();
        match request.action() {
            AlarmAction::Activate => {
                if self
                    .state
                    .alarms
                    .insert((request.member_id, request.alarm))
                    .is_none()
                {
                    self.store(
                        Key::Alarm(request.member_id, request.alarm),
                        None,
                        Some(EMPTY),
                    );
                }
                alarms.push((request.member_id, request.alarm));
            }
            AlarmAction::Deactivate => {
                let any = AlarmType::None as i32;
                let cleared = self.state.alarms.iter().copied().filter(|(member, alarm)| {
                    (request.member_id == 0 || request.member_id == *member)
                        && (request.alarm == any || request.alarm == *alarm)
                });
                for (member, alarm) in cleared.collect::<Vec<_>>() {
                    self.state.alarms.remove(&(member, alarm));
                    self.store(Key::Alarm(member, alarm), Some(&[]), None);
                    alarms.push((member, alarm));
                }
            }
            AlarmAction::Get => alarms.extend(self.state.alarms.iter().copied()),
        }
        let alarms = alarms
            .into_iter()
            .map(|(member_id, alarm)| AlarmMember { member_id, alarm })
            .collect();
        Outcome::Alarm(AlarmResponse {
            header: self.header(),
            alarms,
        })
    }

    fn member(&mut self, member: &wire::MemberAttributes) -> Outcome {
        let old = self
            .state
            .members
            .insert(member.id, Arc::new(member.clone()))
            .map(|old| old.encode_to_vec());
        self.store(
            Key::Member(member.id),
            old.as_deref(),
            Some(member.encode_to_vec().into()),
        );
        Outcome::Done(wire::Done {})
    }
}

/// Within a transaction the header tells the revision alone: the new one as soon as something was
/// changed.
fn header_within(transaction: &Transaction) -> ResponseHeader {
    let revision = if transaction.events.is_empty() {
        transaction.main - 1
    } else {
        transaction.main
    };
    ResponseHeader {
        revision,
        ..Default::default()
    }
}
