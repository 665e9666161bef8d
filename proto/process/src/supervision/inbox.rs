//! Where messages for an actor go: bounded, and it outlives the actor's incarnations.

use tokio::sync::mpsc;

/// Sends messages to an actor. Cheap to clone; the actor ends when the last inbox is dropped and
/// all messages are handled.
pub struct Inbox<Message> {
    sender: mpsc::Sender<Message>,
}

/// Says why an inbox did not accept a message, and gives the message back.
#[derive(Debug, PartialEq, Eq)]
pub enum Rejected<Message> {
    /// The inbox is full at this moment.
    Full(Message),
    /// The actor has ended for good.
    Ended(Message),
}

impl<Message> Clone for Inbox<Message> {
    fn clone(&self) -> Self {
        Self {
            sender: self.sender.clone(),
        }
    }
}

impl<Message> Inbox<Message> {
    pub(super) fn new(capacity: usize) -> (Self, mpsc::Receiver<Message>) {
        let (sender, receiver) = mpsc::channel(capacity.max(1));
        (Self { sender }, receiver)
    }

    /// Queues a message, and waits while the inbox is full. Gives the message back if the actor has
    /// ended.
    pub async fn send(&self, message: Message) -> Result<(), Rejected<Message>> {
        self.sender
            .send(message)
            .await
            .map_err(|error| Rejected::Ended(error.0))
    }

    /// Queues a message without waiting. Gives it back if the inbox is full or the actor has ended.
    pub fn try_send(&self, message: Message) -> Result<(), Rejected<Message>> {
        self.sender.try_send(message).map_err(|error| match error {
            mpsc::error::TrySendError::Full(message) => Rejected::Full(message),
            mpsc::error::TrySendError::Closed(message) => Rejected::Ended(message),
        })
    }

    pub fn has_ended(&self) -> bool {
        self.sender.is_closed()
    }

    /// Resolves when the actor has ended for good.
    pub async fn ended(&self) {
        self.sender.closed().await;
    }
}
