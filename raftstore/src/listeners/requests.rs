//! What clients ask, whichever way it came: checked, then read from a view or proposed to the log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse,
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    ResponseHeader, TxnRequest, TxnResponse,
};
use keelson_grpc::raft as wire;
use keelson_grpc::raft::command::Change;
use keelson_grpc::raft::outcome::Result as Outcome;
use prost::Message as _;
use tonic::{Code, Status};

use crate::failpoints::{Bug, planted};
use crate::mvcc::{
    self, Limits, State, check_delete_range, check_put, check_range, check_txn, is_read_only,
    is_serializable, read_txn,
};
use crate::raft::leases::Leases;
use crate::raft::{Consensus, Machine};
use crate::rejection::Rejection;

pub struct Requests {
    consensus: Arc<Consensus>,
    leases: Leases,
    limits: Limits,
}

fn unexpected() -> Status {
    Status::internal("a command got the result of another command")
}

impl Requests {
    pub fn new(consensus: Arc<Consensus>, leases: Leases, limits: Limits) -> Self {
        Self {
            consensus,
            leases,
            limits,
        }
    }

    pub fn consensus(&self) -> &Arc<Consensus> {
        &self.consensus
    }

    pub fn machine(&self) -> &Arc<Machine> {
        self.consensus.machine()
    }

    pub fn leases(&self) -> &Leases {
        &self.leases
    }

    pub fn limits(&self) -> Limits {
        self.limits
    }

    pub fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.consensus.cluster_id(),
            member_id: self.consensus.id(),
            revision,
            raft_term: self.consensus.leadership().term,
        }
    }

    pub fn header_now(&self) -> Option<ResponseHeader> {
        Some(self.header(self.machine().revision()))
    }

    /// The header of a response that tells its revision already.
    pub fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// The view that a read is served from.
    async fn view(&self, serializable: bool) -> Result<State, Rejection> {
        if !serializable && !planted(Bug::StaleRead) {
            self.consensus.read_barrier().await?;
        }
        let state = self.machine().state();
        match state
            .alarms
            .iter()
            .any(|(_, alarm)| *alarm == AlarmType::Corrupt as i32)
        {
            true => Err(Rejection::Corrupt),
            false => Ok(state),
        }
    }

    fn read_failed(&self, error: mvcc::Error) -> Status {
        match error {
            mvcc::Error::Refused(rejection) => rejection.into(),
            mvcc::Error::Disk(error) => {
                tracing::error!(%error, "a read failed");
                self.machine().damage().report_if_damage(&error);
                Status::internal(error.to_string())
            }
        }
    }

    /// Reads from a view, and from the next one if a compaction has overtaken it.
    async fn read<T>(
        &self,
        serializable: bool,
        from: impl Fn(&State) -> Result<T, mvcc::Error>,
    ) -> Result<T, Status> {
        let _present = self.consensus.enter();
        loop {
            let state = self.view(serializable).await?;
            match from(&state) {
                Err(mvcc::Error::Refused(Rejection::Compacted)) if state.is_overtaken() => {}
                read => return read.map_err(|error| self.read_failed(error)),
            }
        }
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Status> {
        check_range(request)?;
        let mut response = self
            .read(request.serializable, |state| {
                mvcc::range(state, state, request)
            })
            .await?;
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn read_index(&self) -> Result<ResponseHeader, Status> {
        let _present = self.consensus.enter();
        let state = self.view(false).await?;
        Ok(self.header(state.revision))
    }

    pub async fn put(&self, request: PutRequest) -> Result<PutResponse, Status> {
        check_put(&request)?;
        let Outcome::Put(mut response) = self.propose(Change::Put(request)).await? else {
            return Err(unexpected());
        };
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        check_delete_range(&request)?;
        let Outcome::DeleteRange(mut response) = self.propose(Change::DeleteRange(request)).await?
        else {
            return Err(unexpected());
        };
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        check_txn(&request, self.limits)?;
        let mut response = if is_read_only(&request) {
            self.read(is_serializable(&request), |state| read_txn(state, &request))
                .await?
        } else {
            let Outcome::Txn(response) = self.propose(Change::Txn(request)).await? else {
                return Err(unexpected());
            };
            response
        };
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        let physical = request.physical;
        let Outcome::Compaction(mut response) = self.propose(Change::Compaction(request)).await?
        else {
            return Err(unexpected());
        };
        if physical {
            let machine = self.machine().clone();
            let swept = keelson_process::spawn_blocking(move || {
                while machine.compact_step()? {}
                Ok::<_, crate::disk::Error>(())
            });
            let outcome = swept
                .await
                .map_err(|error| Status::internal(error.to_string()))?;
            outcome.map_err(|error| Status::internal(error.to_string()))?;
        }
        self.complete(&mut response.header);
        Ok(response)
    }

    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        let Outcome::Alarm(mut response) = self.propose(Change::Alarm(request)).await? else {
            return Err(unexpected());
        };
        self.complete(&mut response.header);
        Ok(response)
    }

    /// Commits a change and returns its result. A rejection is an error.
    pub async fn propose(&self, change: Change) -> Result<Outcome, Status> {
        let _present = self.consensus.enter();
        if !matches!(change, Change::Alarm(_)) && self.machine().space(AlarmType::Corrupt as i32).0
        {
            return Err(Rejection::Corrupt.into());
        }
        if grows(&change) {
            if change_len(&change) > self.limits.max_request_bytes {
                return Err(Rejection::RequestTooLarge.into());
            }
            self.check_space(&change).await?;
        }
        let outcome = self
            .consensus
            .propose(wire::Command {
                change: Some(change),
            })
            .await?;
        match outcome.result {
            Some(Outcome::Rejection(rejection)) => Err(Status::new(
                Code::from_i32(rejection.code),
                rejection.message,
            )),
            Some(outcome) => Ok(outcome),
            None => Err(unexpected()),
        }
    }

    /// Returns the message of an error, followed by the limit that caused it. Only the pipeline
    /// adds that, because etcd's clients compare the whole message.
    pub fn explain(&self, status: &Status) -> String {
        let (message, largest) = (status.message(), self.limits.max_request_bytes as u64);
        if message == Rejection::RequestTooLarge.to_string() {
            return format!("{message}: the limit is {largest} bytes");
        }
        if message != Rejection::NoSpace.to_string() {
            return message.to_owned();
        }
        let (live_bytes, quota) = (
            self.machine().space(AlarmType::Nospace as i32).1,
            self.consensus.settings().quota,
        );
        let usage = format!(
            "objects and their recent revisions take {} of {} MiB",
            live_bytes >> 20,
            quota >> 20
        );
        if live_bytes + largest > quota {
            return format!("{message}: the store has reached its limit, {usage}");
        }
        format!("{message}: a member's disk is full, or the store was full a moment ago ({usage})")
    }

    /// With the alarm raised nothing may grow, on any member, until it is disarmed. Deletes and
    /// compactions go on, and so do essential writes, within a further tenth of the quota and most
    /// of the disk's reserve.
    async fn check_space(&self, change: &Change) -> Result<(), Status> {
        let (raised, live_bytes) = self.machine().space(AlarmType::Nospace as i32);
        let (quota, progress) = (
            self.consensus.settings().quota,
            self.consensus.log().progress(),
        );
        let needed = live_bytes + change_len(change) as u64;
        let low_space = progress.low_space.load(Ordering::Acquire);
        if !raised && needed <= quota && !low_space {
            return Ok(());
        }
        if !raised {
            tracing::warn!(live_bytes, quota, low_space, "no space: raising the alarm");
            self.consensus
                .set_alarm(self.consensus.id(), AlarmType::Nospace, true)
                .await?;
        }
        let has_room = needed <= quota.saturating_add(quota / 10)
            && !progress.no_space.load(Ordering::Acquire);
        if is_essential(change) && has_room {
            Ok(())
        } else {
            Err(Rejection::NoSpace.into())
        }
    }
}

fn is_essential(change: &Change) -> bool {
    let Change::Txn(txn) = change else {
        return false;
    };
    let Some(Request::RequestRange(mark)) =
        txn.failure.last().and_then(|last| last.request.as_ref())
    else {
        return false;
    };
    [keelson_grpc::ESSENTIAL, keelson_grpc::RENEWAL]
        .iter()
        .any(|key| mark.key == key.as_bytes())
}

/// The part of a change that its size depends on.
fn change_len(change: &Change) -> usize {
    match change {
        Change::Put(put) => put.encoded_len(),
        Change::Txn(txn) => txn.encoded_len(),
        _ => 0,
    }
}

fn grows(change: &Change) -> bool {
    match change {
        Change::Put(_) | Change::LeaseGrant(_) => true,
        Change::Txn(txn) => has_put(txn),
        _ => false,
    }
}

fn has_put(txn: &TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .any(|operation| match &operation.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(nested)) => has_put(nested),
            _ => false,
        })
}
