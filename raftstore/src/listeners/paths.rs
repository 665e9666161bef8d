//! Tries the peer ports of the other members, for `keelson why`.
//!
//! Followers do not talk to each other, so a closed port between two of them would otherwise show
//! only at the next election.

use std::io::ErrorKind;
use std::time::Duration;

use keelson_grpc::etcdserverpb::Member;
use keelson_grpc::paths::member_paths_server::MemberPaths;
use keelson_grpc::paths::{MemberProbeRequest, Path, ProbeResponse};
use tokio::net::TcpStream;
use tonic::{Request, Response, Status};

use super::cluster::Cluster;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

#[tonic::async_trait]
impl MemberPaths for Cluster {
    async fn probe(
        &self,
        _: Request<MemberProbeRequest>,
    ) -> Result<Response<ProbeResponse>, Status> {
        let mut others = self.members();
        others.retain(|member| member.id != self.0.consensus().id());
        let paths = futures::future::join_all(others.into_iter().map(connect)).await;
        Ok(Response::new(ProbeResponse {
            paths: paths.into_iter().flatten().collect(),
        }))
    }
}

async fn connect(member: Member) -> Option<Path> {
    let url: http::Uri = member.peer_ur_ls.first()?.parse().ok()?;
    let (host, port) = (url.host()?.trim_matches(['[', ']']), url.port_u16()?);
    let outcome = tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect((host, port))).await;
    Some(Path {
        to: member.name,
        address: host.to_owned(),
        port: port.into(),
        sent: 1,
        received: matches!(outcome, Ok(Ok(_))).into(),
        is_refused: matches!(outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused),
        ..Path::default()
    })
}
