//! Actors and their messages without their types: the supervisor and its actix actor are compiled
//! once, and not for each actor.
//!
//! Without this, the copies for each actor are half of the controllers' code.

use std::any::Any;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, LocalBoxFuture};
use tokio::sync::mpsc;

use super::Actor;
use crate::BoxError;

/// A message whose type is erased. The receiving actor downcasts it.
pub(super) type AnyMessage = Box<dyn Any + Send>;

/// Creates a new instance of an actor, at its start and after each failure.
pub(super) type Factory = Arc<dyn Fn() -> Box<dyn AnyActor> + Send + Sync>;

/// An [`Actor`] whose type is erased.
pub(super) trait AnyActor {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>>;

    fn handle(&mut self, message: AnyMessage) -> LocalBoxFuture<'_, Result<(), BoxError>>;
}

impl<R: Actor> AnyActor for R {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        Actor::started(self).boxed_local()
    }

    fn handle(&mut self, message: AnyMessage) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        let message = message
            .downcast::<R::Message>()
            .expect("an actor's inbox holds its own messages");
        Actor::handle(self, *message).boxed_local()
    }
}

/// The receiving end of an inbox whose message type is erased.
pub(super) trait AnyInbox: Send {
    /// Waits for the next message. Returns `None` when all senders are gone.
    fn next(&mut self) -> BoxFuture<'_, Option<AnyMessage>>;
}

impl<Message: Send + 'static> AnyInbox for mpsc::Receiver<Message> {
    fn next(&mut self) -> BoxFuture<'_, Option<AnyMessage>> {
        async {
            self.recv()
                .await
                .map(|message| Box::new(message) as AnyMessage)
        }
        .boxed()
    }
}
