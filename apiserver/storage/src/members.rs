//! The members of the store, each as it describes itself.

use std::time::Duration;

use keelson_grpc::etcdserverpb::cluster_client::ClusterClient;
use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use keelson_grpc::paths::member_paths_client::MemberPathsClient;
use keelson_grpc::paths::{MemberProbeRequest, Path};
use serde::Serialize;
use tokio::time::timeout;

use super::{Error, Store};

const TIMEOUT: Duration = Duration::from_secs(2);
/// A member tries its peers for two and a half seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Serialize)]
pub struct MemberStatus {
    #[serde(skip)]
    pub(crate) id: u64,
    pub(crate) name: String,
    /// The address in its peer URL.
    #[serde(skip)]
    pub(crate) host: String,
    /// leader, follower, learner or unreachable.
    pub(crate) role: &'static str,
    bytes: i64,
    alarms: Vec<String>,
}

impl Store {
    #[keelson_process::boxed]
    async fn list_members(&self) -> Result<Vec<Member>, Error> {
        let mut client = ClusterClient::new(self.endpoints.connect().await?.channel);
        let listed = timeout(
            TIMEOUT,
            client.member_list(MemberListRequest {
                linearizable: false,
            }),
        )
        .await;
        let listed = listed
            .map_err(|_| Error::TimedOut)?
            .map_err(|status| Error::from_status(&status))?;
        Ok(listed.into_inner().members)
    }

    /// Has each member connect to the others. Paths to a member that does not respond are left out,
    /// because it may be down.
    pub async fn member_paths(&self) -> Vec<Path> {
        let members = self
            .list_members()
            .await
            .ok()
            .filter(|members| members.len() > 1)
            .unwrap_or_default();
        let probes = members.into_iter().map(|member| async move {
            let url = member
                .client_ur_ls
                .first()?
                .trim_start_matches(keelson_grpc::WITNESS_SCHEME);
            let mut client = MemberPathsClient::new(
                timeout(TIMEOUT, self.endpoints.dial(url))
                    .await
                    .ok()?
                    .ok()?,
            );
            let response = timeout(PROBE_TIMEOUT, client.probe(MemberProbeRequest {}))
                .await
                .ok()?
                .ok()?;
            Some((member.name, response.into_inner().paths))
        });
        let responses: Vec<_> = futures::future::join_all(probes)
            .await
            .into_iter()
            .flatten()
            .collect();
        let mut all = Vec::new();
        for (from, paths) in &responses {
            let to_running = paths
                .iter()
                .filter(|path| responses.iter().any(|(name, _)| *name == path.to));
            all.extend(to_running.map(|path| Path {
                from: from.clone(),
                ..path.clone()
            }));
        }
        all
    }

    #[keelson_process::boxed]
    pub async fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        let members = self
            .list_members()
            .await?
            .into_iter()
            .map(|member| self.ask(member));
        let mut members = futures::future::join_all(members).await;
        members.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(members)
    }

    async fn ask(&self, member: Member) -> MemberStatus {
        let asking = async {
            let url = member
                .client_ur_ls
                .first()?
                .trim_start_matches(keelson_grpc::WITNESS_SCHEME);
            let channel = self.endpoints.dial(url).await.ok()?;
            Some(
                MaintenanceClient::new(channel)
                    .status(StatusRequest {})
                    .await
                    .ok()?
                    .into_inner(),
            )
        };
        let status = timeout(TIMEOUT, asking).await.ok().flatten();
        let role = match &status {
            None => "unreachable",
            Some(status) if status.leader == member.id => "leader",
            Some(_) if member.is_learner => "learner",
            Some(_) => "follower",
        };
        let status = status.unwrap_or_default();
        let url = member
            .peer_ur_ls
            .first()
            .and_then(|url| url.parse::<tonic::transport::Uri>().ok())
            .unwrap_or_default();
        let host = url
            .host()
            .unwrap_or_default()
            .trim_matches(['[', ']'])
            .to_owned();
        MemberStatus {
            id: member.id,
            name: member.name,
            host,
            role,
            bytes: status.db_size,
            alarms: status.errors,
        }
    }
}
