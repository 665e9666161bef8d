//! Two members and a witness.

use keelson_grpc::etcdserverpb::MemberListRequest;
use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_wait::eventually;

use crate::harness::{Cluster, Member, get, put};

const WITNESS: usize = 2;

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_with_the_only_copy_of_a_write_leads_until_a_server_has_it() {
    let mut cluster = Cluster::new(3);
    cluster.members[WITNESS].flags.push("--witness".to_owned());
    cluster.members.iter_mut().for_each(Member::start);
    cluster.ready().await;
    let mut client = ClusterClient::new(cluster.members[0].channel().await);
    let marked = format!("witness+{}", cluster.members[WITNESS].client_url());
    eventually("the member list shows the witness", async || {
        let listed = client
            .member_list(MemberListRequest { linearizable: true })
            .await;
        listed.is_ok_and(|listed| {
            listed
                .get_ref()
                .members
                .iter()
                .any(|member| member.client_ur_ls.contains(&marked))
        })
    })
    .await;

    cluster.members[1].kill();
    let mut kv = cluster.members[0].kv().await;
    eventually("a server and the witness commit", async || {
        kv.put(put("key", "kept")).await
    })
    .await;
    cluster.members[0].kill();
    cluster.members[WITNESS].clear_log();
    cluster.members[1].start();

    eventually("the server that was behind leads", async || {
        cluster.leader().await == 1
    })
    .await;
    eventually("the witness has led", async || {
        cluster.members[WITNESS]
            .log()
            .contains("hands the leadership over")
    })
    .await;
    let mut kv = cluster.members[1].kv().await;
    let read = eventually("the server serves reads", async || {
        kv.range(get("key")).await
    })
    .await;
    assert_eq!(read.get_ref().kvs[0].value, "kept");
}
