//! A client listener that is a file.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use futures::{SinkExt as _, StreamExt as _};
use keelson_grpc::etcdserverpb::MemberListRequest;
use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::kv_client::KvClient;
use keelson_grpc::line::{Messages, PREFACE};
use keelson_grpc::store::{Answer, Call, PipelineRequest, PipelineResponse, answer, call};
use keelson_wait::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio_util::codec::Framed;
use tonic::transport::Endpoint;

use crate::harness::{Cluster, get, put};

#[tokio::test(flavor = "multi_thread")]
async fn a_socket_is_its_owners_and_is_taken_over_from_a_member_that_was_killed() {
    let mut cluster = Cluster::new(1);
    let socket = cluster.directory.path().join("m1.sock");
    let url = format!("unix://{}", socket.display());
    let member = &mut cluster.members[0];
    member.flags.push(format!(
        "--listen-client-urls={url},{}",
        member.client_url()
    ));
    let endpoint = Endpoint::from_shared(url.clone()).expect("a URL");
    let connected =
        async || KvClient::new(eventually("the socket", async || endpoint.connect().await).await);
    member.start();
    let mut near = connected().await;
    let written = near.put(put("a", "1")).await.expect("written").into_inner();
    assert_eq!(
        std::fs::metadata(&socket)
            .expect("a socket")
            .permissions()
            .mode()
            & 0o777,
        0o600
    );
    let mut far = member.kv().await;
    let read = far.range(get("a")).await.expect("read").into_inner();
    assert_eq!(
        read.header.expect("a header").revision,
        written.header.expect("a header").revision
    );
    // Members are told of the addresses that others can use.
    let mut members = ClusterClient::new(member.channel().await);
    let list = members
        .member_list(MemberListRequest::default())
        .await
        .expect("members")
        .into_inner();
    assert_eq!(list.members[0].client_ur_ls, [member.client_url()]);

    member.kill();
    assert!(socket.exists(), "nobody was there to remove it");
    member.start();
    let mut near = connected().await;
    assert_eq!(
        near.range(get("a")).await.expect("read").into_inner().count,
        1
    );
    assert!(member.stop());
}

/// The pipeline without HTTP/2.
async fn line_to(socket: &Path) -> Framed<UnixStream, Messages<PipelineRequest, PipelineResponse>> {
    let mut stream = UnixStream::connect(socket).await.expect("a socket");
    stream.write_all(PREFACE).await.expect("sent");
    let mut response = [0; PREFACE.len()];
    stream.read_exact(&mut response).await.expect("greeted");
    assert_eq!(&response, PREFACE);
    Framed::new(stream, Messages::up_to(1 << 20))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pipeline_is_there_without_http2_and_is_closed_to_who_is_not_understood() {
    let mut cluster = Cluster::new(1);
    let socket = cluster.directory.path().join("m1.sock");
    let member = &mut cluster.members[0];
    member.flags.push(format!(
        "--listen-client-urls=unix://{},{}",
        socket.display(),
        member.client_url()
    ));
    member.start();
    let mut far = member.kv().await;
    far.put(put("a", "1")).await.expect("written");

    let mut line = line_to(&socket).await;
    let read = Call {
        id: 7,
        request: Some(call::Request::Range(get("a"))),
        ..Call::default()
    };
    line.send(PipelineRequest { calls: vec![read] })
        .await
        .expect("sent");
    let response = line.next().await.expect("a response").expect("well-formed");
    let [
        Answer {
            id: 7,
            response: Some(answer::Response::Range(range)),
        },
    ] = &response.answers[..]
    else {
        panic!("{response:?}")
    };
    assert_eq!(range.kvs[0].value, "1");
    // No message is as long as that.
    line.get_mut().write_all(&[0xff; 4]).await.expect("sent");
    assert!(line.next().await.is_none());

    let mut stranger = UnixStream::connect(&socket).await.expect("a socket");
    stranger
        .write_all(b"KEELSON PIPELINE 0")
        .await
        .expect("sent");
    assert_eq!(
        stranger.read(&mut [0; 1]).await.expect("closed in order"),
        0
    );

    // An open connection does not keep the member from stopping.
    line = line_to(&socket).await;
    assert!(member.stop());
    assert!(line.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_no_socket_stays_as_it_is() {
    let mut cluster = Cluster::new(1);
    let file = cluster.directory.path().join("notes");
    std::fs::write(&file, "mine").expect("written");
    for (urls, why) in [
        (
            format!("--listen-client-urls=unix://{}", file.display()),
            "in use",
        ),
        (
            "--listen-client-urls=unix://m1.sock".to_owned(),
            "a path must follow",
        ),
        (
            format!("--listen-peer-urls=unix://{}", file.display()),
            "members reach each other",
        ),
    ] {
        let member = &mut cluster.members[0];
        member.flags.truncate(2);
        member.flags.push(urls);
        member.start();
        let log = member.fails().await;
        assert!(log.contains(why), "{log}");
    }
    assert_eq!(std::fs::read_to_string(&file).expect("read"), "mine");
}
