//! Renewals of Leases wait in memory, so `kill -9` does to them what a power cut does.

use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::etcdserverpb::request_op::Request;
use keelson_grpc::etcdserverpb::{self as etcd, compare};
use keelson_grpc::mvccpb::KeyValue;
use tonic::transport::Channel;

use crate::harness::{Cluster, get, put};

const LEASE: &str = "/registry/leases/kube-node-lease/a";

async fn read(kv: &mut KvClient<Channel>, key: &str) -> KeyValue {
    kv.range(get(key))
        .await
        .expect("read")
        .into_inner()
        .kvs
        .remove(0)
}

/// As the API server does it. None if the key is at another revision.
async fn renew(kv: &mut KvClient<Channel>, key: &str, revision: i64, value: &str) -> Option<i64> {
    let operation = |request| etcd::RequestOp {
        request: Some(request),
    };
    let compare = etcd::Compare {
        key: key.to_owned().into(),
        target: compare::CompareTarget::Mod.into(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let txn = etcd::TxnRequest {
        compare: vec![compare],
        success: vec![operation(Request::RequestPut(put(key, value.to_owned())))],
        failure: [key, keelson_grpc::RENEWAL]
            .map(|key| operation(Request::RequestRange(get(key))))
            .to_vec(),
    };
    let response = kv.txn(txn).await.expect("a transaction").into_inner();
    response
        .succeeded
        .then(|| response.header.expect("a header").revision)
}

async fn renew_often(kv: &mut KvClient<Channel>, key: &str, times: usize) -> i64 {
    let mut revision = read(kv, key).await.mod_revision;
    for number in 0..times {
        revision = renew(kv, key, revision, &format!("renewal {number}."))
            .await
            .expect("renewed");
    }
    revision
}

async fn after_a_kill(cluster: &mut Cluster) -> KvClient<Channel> {
    cluster.members.iter_mut().for_each(|member| member.kill());
    cluster.members.iter_mut().for_each(|member| member.start());
    cluster.ready().await;
    cluster.members[0].kv().await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_renewals_take_no_revision_and_no_other_write_with_them() {
    let mut cluster = Cluster::started(1);
    let mut kv = cluster.members[0].kv().await;
    kv.put(put(LEASE, "created")).await.expect("put");
    // As many as may wait, and more.
    for times in [3, 256, 600] {
        let seen = renew_often(&mut kv, LEASE, times).await;
        kv = after_a_kill(&mut cluster).await;
        let lease = read(&mut kv, LEASE).await;
        assert!(
            lease.mod_revision > seen,
            "{} after {seen}",
            lease.mod_revision
        );
        assert_ne!(
            lease.value,
            format!("renewal {}.", times - 1),
            "the last renewal was never written"
        );
    }

    // Another write takes them along, though the last two fail.
    let revision = renew_often(&mut kv, LEASE, 50).await;
    for stale in [revision - 1, revision - 7] {
        assert_eq!(renew(&mut kv, LEASE, stale, "stale").await, None);
    }
    let written = kv
        .put(put("other", "1"))
        .await
        .expect("put")
        .into_inner()
        .header
        .expect("a header")
        .revision;
    kv = after_a_kill(&mut cluster).await;
    assert_eq!(read(&mut kv, "other").await.mod_revision, written);
    assert_eq!(read(&mut kv, LEASE).await.value, "renewal 49.");
    let files = std::fs::read_dir(cluster.members[0].data_dir.join("log")).expect("the log");
    let log: Vec<u8> = files
        .flat_map(|file| std::fs::read(file.expect("a file").path()).expect("readable"))
        .collect();
    assert!(
        !String::from_utf8_lossy(&log).contains("renewal 20."),
        "what was overwritten is not written"
    );

    renew_often(&mut kv, LEASE, 5).await;
    assert!(cluster.members[0].stop());
    cluster.members[0].start();
    assert_eq!(
        read(&mut cluster.members[0].kv().await, LEASE).await.value,
        "renewal 4."
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn other_keys_and_several_members_defer_nothing() {
    for (members, key) in [(1, "/registry/leases/default/a"), (3, LEASE)] {
        let mut cluster = Cluster::started(members);
        cluster.ready().await;
        let mut kv = cluster.members[0].kv().await;
        kv.put(put(key, "created")).await.expect("put");
        let revision = renew_often(&mut kv, key, 5).await;
        let lease = read(&mut after_a_kill(&mut cluster).await, key).await;
        assert_eq!(
            (lease.mod_revision, &lease.value[..]),
            (revision, &b"renewal 4."[..])
        );
    }
}
