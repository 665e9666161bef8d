//! The members of the store, each as it describes itself.

use std::time::Duration;

use keelson_wire::etcdserverpb::{Member, MemberListRequest, StatusRequest};
use keelson_wire::etcdserverpb::{cluster_client::ClusterClient, maintenance_client::MaintenanceClient};
use serde::Serialize;
use tokio::time::timeout;

use super::{Error, Store};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize)]
pub struct MemberStatus {
    #[serde(skip)]
    pub(crate) id: u64,
    pub(crate) name: String,
    /// leader, follower, learner or unreachable.
    pub(crate) role: &'static str,
    bytes: i64,
    alarms: Vec<String>,
}

impl Store {
    pub async fn members(&self) -> Result<Vec<MemberStatus>, Error> {
        let mut client = ClusterClient::new(self.endpoints.connect().await?.channel);
        let listed = timeout(TIMEOUT, client.member_list(MemberListRequest { linearizable: false })).await;
        let listed = listed.map_err(|_| Error::TimedOut)?.map_err(|status| Error::from_status(&status))?;
        let members = listed.into_inner().members.into_iter().map(|member| self.ask(member));
        let mut members = futures::future::join_all(members).await;
        members.sort_by(|left, right| left.name.cmp(&right.name));
        Ok(members)
    }

    async fn ask(&self, member: Member) -> MemberStatus {
        let asking = async {
            let url = member.client_ur_ls.first()?.trim_start_matches(keelson_wire::WITNESS_SCHEME);
            let channel = self.endpoints.dial(url).await.ok()?;
            Some(MaintenanceClient::new(channel).status(StatusRequest {}).await.ok()?.into_inner())
        };
        let status = timeout(TIMEOUT, asking).await.ok().flatten();
        let role = match &status {
            None => "unreachable",
            Some(status) if status.leader == member.id => "leader",
            Some(_) if member.is_learner => "learner",
            Some(_) => "follower",
        };
        let status = status.unwrap_or_default();
        MemberStatus { id: member.id, name: member.name, role, bytes: status.db_size, alarms: status.errors }
    }
}
