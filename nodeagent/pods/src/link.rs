//! The way to a pod's actor, for the tasks that work for it.
//!
//! An actor lives as long as somebody holds its inbox. The tasks of a pod, and the factory that
//! makes its actor anew, hold this link instead, which the dispatcher cuts when the pod is done
//! with. An actor may be at work before its supervisor has handed the inbox over: what is sent
//! until then waits.

use std::sync::Arc;

use keelson_process::supervision::Inbox;
use tokio::sync::watch;

use super::message::Message;

#[derive(Clone, Default)]
pub struct Link {
    state: Arc<watch::Sender<State>>,
}

#[derive(Clone, Default)]
enum State {
    #[default]
    Unconnected,
    Connected(Inbox<Message>),
    Cut,
}

impl Link {
    pub fn connect(&self, inbox: Inbox<Message>) {
        self.state.send_replace(State::Connected(inbox));
    }

    /// From now on messages go nowhere, and the actor ends when it has read what it has.
    pub fn cut(&self) {
        self.state.send_replace(State::Cut);
    }

    /// Waits for the inbox and for room in it. A message for a pod that is done with is dropped.
    pub async fn send(&self, message: Message) {
        let mut states = self.state.subscribe();
        let inbox = match states
            .wait_for(|state| !matches!(state, State::Unconnected))
            .await
            .as_deref()
        {
            Ok(State::Connected(inbox)) => inbox.clone(),
            _ => return,
        };
        // Ended: nobody is left to tell.
        let _ = inbox.send(message).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_is_sent_to_a_link_that_is_cut_is_dropped() {
        let link = Link::default();
        let early = tokio::spawn({
            let link = link.clone();
            async move { link.send(Message::Wake).await }
        });
        link.cut();
        early.await.expect("the sender goes on");
        link.send(Message::Gone).await;
    }
}
