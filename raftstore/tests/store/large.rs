//! Large values: the member's memory and its log stay bounded, and what was deleted is given back.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use keelson_grpc::etcdserverpb as etcd;
use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::watch_client::WatchClient;
use keelson_grpc::etcdserverpb::watch_request::RequestUnion;
use keelson_grpc::paging::{PAGE_BYTES, Pager};
use keelson_grpc::store::store_client::StoreClient;
use keelson_grpc::store::{Call, PipelineRequest, answer, call};
use keelson_wait::{blocking_within, eventually};
use prost::Message as _;
use tonic::transport::Channel;

use crate::harness::{Cluster, Member, get, prefix, put};

const MB: usize = 1_000_000;

/// A field of the member's `/proc/PID/status`, in MiB.
fn memory(member: &Member, field: &str) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", member.pid())).expect("it runs");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .expect("the field");
    line.split_whitespace()
        .nth(1)
        .and_then(|kib| kib.parse::<u64>().ok())
        .expect("a number")
        >> 10
}

/// The size of the files at and below `path`, in MiB.
fn disk(path: &Path) -> u64 {
    let output = std::process::Command::new("du")
        .args(["-sm", "--apparent-size"])
        .arg(path)
        .output()
        .expect("du runs");
    String::from_utf8_lossy(&output.stdout)
        .split('\t')
        .next()
        .and_then(|size| size.parse().ok())
        .expect("a size")
}

/// Writes `count` values of `bytes`, several at once.
async fn write(kv: &KvClient<Channel>, count: usize, bytes: usize, key: impl Fn(usize) -> String) {
    let value = Bytes::from(vec![b'v'; bytes]);
    let writes = futures::stream::iter(0..count).map(|number| {
        let (mut kv, request) = (kv.clone(), put(&key(number), value.clone()));
        async move { kv.put(request).await.map(drop) }
    });
    writes
        .buffer_unordered(4)
        .try_collect::<()>()
        .await
        .expect("written");
}

async fn compact(kv: &mut KvClient<Channel>) {
    let revision = kv
        .put(put("last", ""))
        .await
        .expect("put")
        .into_inner()
        .header
        .expect("a header")
        .revision;
    kv.compact(etcd::CompactionRequest {
        revision,
        physical: true,
    })
    .await
    .expect("compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_that_was_rewritten_often_is_compacted_in_little_memory_and_leaves_nothing() {
    let cluster = Cluster::started(1);
    let member = &cluster.members[0];
    let mut kv = member.kv().await;
    write(&kv, 400, 600_000, |_| "state".to_owned()).await;
    eventually("the log is cut", async || {
        disk(&member.data_dir.join("log")) <= 140
    })
    .await;
    compact(&mut kv).await;
    write(&kv, 500, 2_000, |number| format!("small/{number}")).await;
    let peak = memory(member, "VmHWM");
    assert!(peak < 250, "{peak} MiB");

    let is_defragmented = || member.log().contains("defragmented the database");
    blocking_within(
        Duration::from_secs(90),
        "the member defragments itself",
        is_defragmented,
    )
    .expect("in time");
    assert!(disk(&member.data_dir) < disk(&member.data_dir.join("log")) + 16);
    assert_eq!(
        kv.range(get("state")).await.expect("read").into_inner().kvs[0]
            .value
            .len(),
        600_000
    );
    assert_eq!(
        kv.range(prefix("small/"))
            .await
            .expect("read")
            .into_inner()
            .count,
        500
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_watch_responses_are_bounded_in_bytes() {
    let cluster = Cluster::started(1);
    let mut kv = cluster.members[0].kv().await;
    write(&kv, 20, MB, |number| format!("large/{number:02}")).await;

    let (mut pager, mut keys) = (Pager::new(prefix("large/")), Vec::new());
    while let Some(request) = pager.request() {
        let response = kv.range(request).await.expect("a page").into_inner();
        assert!(response.encoded_len() < PAGE_BYTES as usize + 2 * MB);
        keys.extend(pager.advance(response).into_iter().map(|pair| pair.key));
        // No later page shows this, because all have the first one's revision.
        let delete = etcd::DeleteRangeRequest {
            key: "large/19".into(),
            ..Default::default()
        };
        kv.delete_range(delete).await.expect("deleted");
    }
    assert!(
        keys.into_iter()
            .eq((0..20).map(|number| format!("large/{number:02}")))
    );

    for number in 0..19 {
        let delete = etcd::DeleteRangeRequest {
            key: format!("large/{number:02}").into(),
            ..Default::default()
        };
        kv.delete_range(delete).await.expect("deleted");
    }
    let etcd::RangeRequest { key, range_end, .. } = prefix("large/");
    let start_revision = pager.revision() + 1;
    let create = etcd::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    let request = etcd::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::iter([request]).chain(futures::stream::pending());
    // This client accepts no message of more than 4 MiB.
    let watching = WatchClient::new(cluster.members[0].channel().await)
        .watch(requests)
        .await;
    let (mut responses, mut deleted_bytes) = (watching.expect("a watch").into_inner(), 0);
    while deleted_bytes < 20 * MB {
        let events = responses
            .message()
            .await
            .expect("a small response")
            .expect("it goes on")
            .events;
        deleted_bytes += events
            .into_iter()
            .filter_map(|event| event.prev_kv)
            .map(|kv| kv.value.len())
            .sum::<usize>();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_of_the_pipeline_that_is_too_large_fails_alone_and_names_the_limit() {
    let mut cluster = Cluster::new(1);
    cluster.members[0]
        .flags
        .push(format!("--quota-backend-bytes={}", 2 << 20));
    cluster.members[0].start();
    let (requests, queue) = tokio::sync::mpsc::channel(1);
    let mut client = StoreClient::new(cluster.members[0].channel().await);
    let answers = client
        .pipeline(tokio_stream::wrappers::ReceiverStream::new(queue))
        .await;
    let mut answers = answers.expect("a stream").into_inner();
    let mut failure_of = async |bytes: usize| {
        let call = Call {
            request: Some(call::Request::Put(put("key", vec![0; bytes]))),
            ..Call::default()
        };
        requests
            .send(PipelineRequest { calls: vec![call] })
            .await
            .expect("sent");
        match answers
            .message()
            .await
            .expect("no error")
            .expect("the stream goes on")
            .answers
            .remove(0)
            .response
        {
            Some(answer::Response::Failure(failure)) => failure.message,
            _ => String::new(),
        }
    };
    assert_eq!(
        failure_of(4 * MB).await,
        "etcdserver: request is too large: the limit is 1572864 bytes"
    );
    assert_eq!(failure_of(1_400_000).await, "");
    let full = failure_of(1_400_000).await;
    assert!(
        full.starts_with("etcdserver: mvcc: database space exceeded: ")
            && full.ends_with("1 of 2 MiB"),
        "{full}"
    );
}
