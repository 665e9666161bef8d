//! What is wrong with the store, for `keelson why`.

use keelson_grpc::etcdserverpb::maintenance_client::MaintenanceClient;
use keelson_grpc::etcdserverpb::{AlarmRequest, AlarmType};

use super::{Error, Store};

#[derive(Clone, Copy)]
pub enum Alarm {
    NoSpace,
    Corrupt,
}

#[derive(Default)]
pub struct Health {
    /// With the name of the member that has raised each.
    pub alarms: Vec<(Alarm, Option<String>)>,
    /// Each member has its name and its address.
    pub absent: Vec<(String, String)>,
    pub learners: Vec<(String, String)>,
}

impl Store {
    /// Without `names_members` only one member is asked, and only for the alarms.
    pub async fn health(&self, names_members: bool) -> Result<Health, Error> {
        let mut client = MaintenanceClient::new(self.endpoints.connect().await?.channel);
        let raised = client
            .alarm(AlarmRequest::default())
            .await
            .map_err(|status| Error::from_status(&status))?;
        let members = if names_members {
            self.members().await?
        } else {
            Vec::new()
        };
        let alarms = raised.into_inner().alarms.into_iter().filter_map(|raised| {
            let alarm = match raised.alarm() {
                AlarmType::Nospace => Alarm::NoSpace,
                AlarmType::Corrupt => Alarm::Corrupt,
                AlarmType::None => return None,
            };
            Some((
                alarm,
                members
                    .iter()
                    .find(|member| member.id == raised.member_id)
                    .map(|member| member.name.clone()),
            ))
        });
        // The only member has just responded, whatever URL it advertises.
        let in_role = |role| {
            let found = members.iter().filter(|member| {
                members.len() > 1 && member.role == role && !member.name.is_empty()
            });
            found
                .map(|member| (member.name.clone(), member.host.clone()))
                .collect()
        };
        Ok(Health {
            alarms: alarms.collect(),
            absent: in_role("unreachable"),
            learners: in_role("learner"),
        })
    }
}
