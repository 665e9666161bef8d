//! The store: as much of etcd's API as API servers use, in memory. Raft has a simulation of its
//! own, in `raftstore`.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use keelson_grpc::etcdserverpb::compare::TargetUnion;
use keelson_grpc::etcdserverpb::watch_request::RequestUnion;
use keelson_grpc::etcdserverpb::{
    self as etcd, RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
    WatchRequest, WatchResponse, request_op, response_op, watch_server,
};
use keelson_grpc::mvccpb::event::EventType;
use keelson_grpc::mvccpb::{Event, KeyValue};
use keelson_grpc::store::{
    Answer, PipelineRequest, PipelineResponse, ReadIndexResponse, answer, call, store_server,
};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::invariants::Invariants;
use crate::objects::{Object, Objects};
use crate::{machine, record};

static STATE: LazyLock<Mutex<State>> = LazyLock::new(Mutex::default);
static CHANGED: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

#[derive(Default)]
struct State {
    pairs: BTreeMap<Bytes, (KeyValue, Arc<Value>)>,
    /// The events of each revision. The empty store has revision 1.
    history: Vec<Vec<Event>>,
    objects: Objects,
    invariants: Invariants,
    /// When any object but a Lease last changed.
    last_change: Duration,
}

pub fn read<Output>(read: impl FnOnce(&Objects) -> Output) -> Output {
    read(&STATE.lock().objects)
}

/// Waits until `find` finds something.
pub async fn until<Found>(mut find: impl FnMut(&Objects) -> Option<Found>) -> Found {
    let mut changed = CHANGED.subscribe();
    loop {
        if let Some(found) = read(&mut find) {
            return found;
        }
        changed.changed().await.expect("the sender is static");
    }
}

pub fn last_change() -> Duration {
    STATE.lock().last_change
}

pub fn revision() -> i64 {
    STATE.lock().revision()
}

fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader {
        revision,
        ..ResponseHeader::default()
    })
}

impl State {
    fn revision(&self) -> i64 {
        self.history.len() as i64 + 1
    }

    fn range(&self, RangeRequest { key, range_end, .. }: RangeRequest) -> RangeResponse {
        let from = self
            .pairs
            .range(key.clone()..)
            .take_while(|(found, _)| **found == key || **found < range_end);
        let kvs: Vec<KeyValue> = from.map(|(_, (pair, _))| pair.clone()).collect();
        RangeResponse {
            header: header(self.revision()),
            count: kvs.len() as i64,
            kvs,
            more: false,
        }
    }

    fn transact(&mut self, request: TxnRequest) -> TxnResponse {
        let succeeded = request.compare.iter().all(|compare| {
            let present = self
                .pairs
                .get(&compare.key)
                .map_or(0, |(pair, _)| pair.mod_revision);
            compare.target_union == Some(TargetUnion::ModRevision(present))
        });
        let (mut responses, mut writes) = (Vec::new(), Vec::new());
        for operation in if succeeded {
            request.success
        } else {
            request.failure
        } {
            match operation.request {
                Some(request_op::Request::RequestPut(put)) => {
                    writes.push((put.key, Some(put.value)))
                }
                Some(request_op::Request::RequestDeleteRange(delete)) => {
                    writes.push((delete.key, None))
                }
                Some(request_op::Request::RequestRange(range)) => {
                    let response = Some(response_op::Response::ResponseRange(self.range(range)));
                    responses.push(etcd::ResponseOp { response });
                }
                other => panic!("the simulated store does not know {other:?}"),
            }
        }
        writes.retain(|(key, value)| value.is_some() || self.pairs.contains_key(key));
        if !writes.is_empty() {
            self.commit(writes);
        }
        TxnResponse {
            header: header(self.revision()),
            succeeded,
            responses,
        }
    }

    fn commit(&mut self, writes: Vec<(Bytes, Option<Bytes>)>) {
        let (revision, mut events, mut changes) = (self.revision() + 1, Vec::new(), Vec::new());
        for (key, value) in writes {
            record::absorb((&key, &value));
            let (before, old) = self.pairs.remove(&key).unzip();
            old.iter().for_each(|old| self.objects.remove(old));
            let new = value
                .as_ref()
                .map(|json| Arc::new(serde_json::from_slice::<Value>(json).unwrap_or_default()));
            let pair = KeyValue {
                key: key.clone(),
                value: value.unwrap_or_default(),
                create_revision: before.map_or(revision, |before| before.create_revision),
                mod_revision: revision,
                ..KeyValue::default()
            };
            if let Some(new) = &new {
                self.objects.insert(new);
                self.pairs.insert(key, (pair.clone(), new.clone()));
            }
            let kind = if new.is_some() {
                EventType::Put
            } else {
                EventType::Delete
            };
            events.push(Event {
                r#type: kind.into(),
                kv: Some(pair),
                prev_kv: None,
            });
            changes.push((old, new));
        }
        self.history.push(events);
        for (old, new) in changes {
            if new
                .as_ref()
                .or(old.as_ref())
                .is_some_and(|object| !matches!(object.kind(), "Lease" | ""))
            {
                self.last_change = machine::now();
            }
            self.invariants
                .check(&self.objects, old.as_deref(), new.as_deref())
                .unwrap_or_else(record::violate);
        }
        CHANGED.send_replace(());
    }
}

/// The store as one API server reaches it.
#[derive(Clone, Default)]
pub struct Member {
    /// Until then its watch shows nothing, so that the server's cache is behind.
    pub lags_until: Arc<Mutex<Duration>>,
}

#[tonic::async_trait]
impl store_server::Store for Member {
    type PipelineStream = BoxStream<'static, Result<PipelineResponse, Status>>;

    async fn pipeline(
        &self,
        calls: Request<Streaming<PipelineRequest>>,
    ) -> Result<Response<Self::PipelineStream>, Status> {
        let respond = |call: keelson_grpc::store::Call| {
            let mut state = STATE.lock();
            let response = match call.request {
                Some(call::Request::Txn(request)) => answer::Response::Txn(state.transact(request)),
                Some(call::Request::Range(request)) => {
                    answer::Response::Range(state.range(request))
                }
                Some(call::Request::ReadIndex(_)) => {
                    answer::Response::ReadIndex(ReadIndexResponse {
                        header: header(state.revision()),
                    })
                }
                other => panic!("the simulated store does not know {other:?}"),
            };
            Answer {
                id: call.id,
                response: Some(response),
            }
        };
        let responses = calls.into_inner().then(move |batch| async move {
            // So that the transactions of two servers can overtake each other.
            machine::sleep(1..4).await;
            Ok(PipelineResponse {
                answers: batch?.calls.into_iter().map(respond).collect(),
            })
        });
        Ok(Response::new(responses.boxed()))
    }
}

#[tonic::async_trait]
impl watch_server::Watch for Member {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    /// One watch on everything. Every revision has an event, so requests for progress need no
    /// response.
    async fn watch(
        &self,
        requests: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut requests = requests.into_inner();
        let Some(RequestUnion::CreateRequest(create)) = requests
            .message()
            .await?
            .and_then(|first| first.request_union)
        else {
            return Err(Status::invalid_argument("a watch begins with its creation"));
        };
        let created = WatchResponse {
            header: header(revision()),
            created: true,
            ..WatchResponse::default()
        };
        let beginning = (create.start_revision, self.clone(), requests);
        let changes = stream::unfold(beginning, |(next, member, requests)| async move {
            let mut changed = CHANGED.subscribe();
            while revision() < next {
                changed.changed().await.ok()?;
            }
            let until = *member.lags_until.lock();
            machine::sleep_until(until).await;
            let state = STATE.lock();
            let events = state.history[next as usize - 2..].concat();
            let response = WatchResponse {
                header: header(state.revision()),
                events,
                ..WatchResponse::default()
            };
            Some((Ok(response), (state.revision() + 1, member, requests)))
        });
        Ok(Response::new(
            stream::iter([Ok(created)]).chain(changes).boxed(),
        ))
    }
}
