//! The API server's side of `keelson_questions`: the schedulers and controllers that are connected
//! to it, and the questions under way.
//!
//! They connect to it, so it needs no address of theirs and they need no port. The questions hold
//! any namespace's objects: only these two identities get them, and no role can grant that.

use std::collections::HashMap;
use std::time::Duration;

use apiserver_registry::user::User;
use bytes::Bytes;
use futures::{Stream, StreamExt};
use keelson_grpc::api::{Target, WatchEvent, WatchResponse, watch_event};
use keelson_objects::status::{GroupResource, StatusError};
use keelson_questions::{Asked, RESOURCE};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;

/// Questions that wait for one component.
const WAITING: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Adviser {
    Scheduler,
    Controllers,
}

impl Adviser {
    fn of(user: &User) -> Result<Adviser, StatusError> {
        match user.name.as_str() {
            "system:kube-scheduler" => Ok(Adviser::Scheduler),
            "system:kube-controller-manager" => Ok(Adviser::Controllers),
            _ => {
                let resource = GroupResource::new(RESOURCE[0], RESOURCE[2]);
                let why = "only the scheduler and the controllers may serve these queries";
                Err(StatusError::forbidden(&resource, "", why))
            }
        }
    }

    fn unavailable(self, why: &str) -> StatusError {
        let name = if self == Adviser::Scheduler {
            "scheduler"
        } else {
            "controllers"
        };
        StatusError::service_unavailable(format!("cannot ask the {name} process: {why}"))
    }
}

#[derive(Default)]
pub struct Advisers {
    connected: Mutex<Vec<(Adviser, mpsc::Sender<Bytes>)>>,
    unanswered: Mutex<HashMap<String, oneshot::Sender<Bytes>>>,
}

pub fn is_meant(target: &Target) -> bool {
    target.group == RESOURCE[0] && target.resource == RESOURCE[2]
}

impl Advisers {
    /// The questions for a component, until it goes.
    pub fn attend(
        &self,
        user: &User,
    ) -> Result<impl Stream<Item = WatchResponse> + use<>, StatusError> {
        let (adviser, (sender, questions)) = (Adviser::of(user)?, mpsc::channel(WAITING));
        let mut connected = self.connected.lock();
        connected.retain(|(_, sender)| !sender.is_closed());
        connected.push((adviser, sender));
        let event = |object| WatchEvent {
            r#type: watch_event::Type::Added.into(),
            object,
        };
        Ok(
            ReceiverStream::new(questions).map(move |object| WatchResponse {
                events: vec![event(object)],
            }),
        )
    }

    pub fn reply(&self, user: &User, id: &str, reply: Bytes) -> Result<(), StatusError> {
        Adviser::of(user)?;
        if let Some(waiting) = self.unanswered.lock().remove(id) {
            // The requester may have stopped waiting.
            let _ = waiting.send(reply);
        }
        Ok(())
    }

    /// Sends a question whose reply is of no interest.
    pub(super) fn tell(&self, adviser: Adviser, question: &impl Serialize) {
        let _ = self.send(adviser, "none", question);
    }

    /// To the one that has connected last: an earlier connection may be dead without anybody
    /// knowing.
    fn send(
        &self,
        adviser: Adviser,
        id: &str,
        question: &impl Serialize,
    ) -> Result<mpsc::Sender<Bytes>, StatusError> {
        let asked = serde_json::to_vec(&Asked {
            id: id.to_owned(),
            question,
        })
        .map_err(StatusError::internal)?;
        let connected = self.connected.lock();
        let found = connected
            .iter()
            .rev()
            .find(|(kind, sender)| *kind == adviser && !sender.is_closed());
        let (_, sender) = found.ok_or_else(|| {
            adviser.unavailable("none is connected to this API server; see `keelson status`")
        })?;
        sender
            .try_send(asked.into())
            .map_err(|_| adviser.unavailable("it is busy; try again"))?;
        Ok(sender.clone())
    }

    pub(super) async fn ask<Reply: DeserializeOwned>(
        &self,
        adviser: Adviser,
        question: &impl Serialize,
        timeout: Duration,
    ) -> Result<Reply, StatusError> {
        let (id, (replier, reply)) = (uuid::Uuid::new_v4().to_string(), oneshot::channel());
        {
            let mut unanswered = self.unanswered.lock();
            unanswered.retain(|_, waiting| !waiting.is_closed());
            unanswered.insert(id.clone(), replier);
        }
        let connection = self.send(adviser, &id, question)?;
        let reply = tokio::select! {
            reply = reply => reply.map_err(StatusError::internal)?,
            () = connection.closed() => return Err(adviser.unavailable("it has disconnected; try again")),
            () = tokio::time::sleep(timeout) => return Err(adviser.unavailable("it did not reply in time")),
        };
        let reply: Result<Reply, String> =
            serde_json::from_slice(&reply).map_err(StatusError::internal)?;
        reply.map_err(|why| adviser.unavailable(&why))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[tokio::test]
    async fn only_components_get_questions_and_one_that_goes_is_not_waited_for() {
        let (advisers, minute) = (Advisers::default(), Duration::from_secs(60));
        let (admin, scheduler) = (
            User::new("admin", &[User::MASTERS]),
            User::new("system:kube-scheduler", &[]),
        );
        assert!(
            advisers.attend(&admin).is_err() && advisers.reply(&admin, "1", Bytes::new()).is_err()
        );
        let mut questions = advisers.attend(&scheduler).expect("the scheduler may");
        assert!(
            advisers
                .ask::<u8>(Adviser::Controllers, &1, minute)
                .await
                .is_err()
        );
        let replying = async {
            let asked: Asked<Value> =
                serde_json::from_slice(&questions.next().await.expect("one").events[0].object)
                    .expect("JSON");
            advisers
                .reply(&scheduler, &asked.id, r#"{"Ok":2}"#.into())
                .expect("taken");
        };
        assert_eq!(
            tokio::join!(advisers.ask::<u8>(Adviser::Scheduler, &1, minute), replying)
                .0
                .expect("a reply"),
            2
        );
        let (reply, ()) = tokio::join!(biased; advisers.ask::<u8>(Adviser::Scheduler, &1, minute), async { drop(questions) });
        assert!(reply.is_err_and(|error| error.status().message.contains("disconnected")));
    }
}
