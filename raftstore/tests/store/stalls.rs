//! A leader whose writes never return, on a machine that has threads left for its heartbeats.

use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use keelson_wait::eventually;

use crate::harness::{Cluster, Member, own_loopback, own_port, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_database_or_log_hangs_hands_over_and_is_not_live() {
    // Only sled calls the first, and between checkpoints only the log calls the second.
    tokio::join!(
        hang("sync_file_range", "a write to the database"),
        hang("fdatasync", "a write to the Raft log")
    );
}

async fn hang(call: &str, work: &str) {
    let mut cluster = Cluster::new(3);
    let health = [(); 3].map(|()| SocketAddr::from((own_loopback(), own_port())));
    for (member, address) in cluster.members.iter_mut().zip(health) {
        member.wrapper = vec!["env".to_owned(), "KEELSON_TEST_CORES=8".to_owned()];
        member
            .flags
            .push(format!("--listen-metrics-urls=http://{address}"));
        member.start();
    }
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let mut strace = tokio::process::Command::new("strace");
    strace.args([
        "-f",
        &format!("--trace={call}"),
        &format!("--inject={call}:delay_enter=900s"),
        "-p",
    ]);
    let _strace = strace
        .arg(cluster.members[leader].pid().to_string())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("strace is installed");

    let mut kv = cluster.members[other].kv().await;
    let livez = async |member: usize| {
        Member::page(health[member], "livez")
            .await
            .unwrap_or_default()
    };
    eventually("the leader is not live", async || {
        let _ =
            tokio::time::timeout(Duration::from_secs(1), kv.put(put("key", vec![0; 30_000]))).await;
        let page = livez(leader).await;
        if page.contains(" 500 ") && page.contains(work) {
            Ok(())
        } else {
            Err(page)
        }
    })
    .await;
    eventually("another member leads", async || {
        let leads = async |member: usize| {
            Member::metric(health[member % 3], "etcd_server_is_leader").await == Some(1.0)
        };
        leads(leader + 1).await || leads(leader + 2).await
    })
    .await;
    eventually("writes go on", async || kv.put(put("key", "later")).await).await;
    assert!(livez(other).await.contains(" 200 "));
}
