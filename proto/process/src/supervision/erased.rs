//! Actors and their messages without their types: the supervisor and its actix actor are compiled once, and not for each actor.
//!
//! Without this, the copies for each actor are half of the controllers' code.

use std::any::Any;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, LocalBoxFuture};
use tokio::sync::mpsc;

use super::Actor;
use crate::BoxError;

/// A message for an actor, which knows its type.
pub(super) type AnyMessage = Box<dyn Any + Send>;

pub(super) type Factory = Arc<dyn Fn() -> Box<dyn AnyActor> + Send + Sync>;

pub(super) trait AnyActor {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>>;

    fn handle(&mut self, message: AnyMessage) -> LocalBoxFuture<'_, Result<(), BoxError>>;
}

impl<R: Actor> AnyActor for R {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        Actor::started(self).boxed_local()
    }

    fn handle(&mut self, message: AnyMessage) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        let message = message.downcast::<R::Mail>().expect("an actor's inbox holds its own messages");
        Actor::handle(self, *message).boxed_local()
    }
}

pub(super) trait AnyInbox: Send {
    /// None when the last inbox is gone.
    fn next(&mut self) -> BoxFuture<'_, Option<AnyMessage>>;
}

impl<Mail: Send + 'static> AnyInbox for mpsc::Receiver<Mail> {
    fn next(&mut self) -> BoxFuture<'_, Option<AnyMessage>> {
        async { self.recv().await.map(|message| Box::new(message) as AnyMessage) }.boxed()
    }
}
