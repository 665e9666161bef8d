//! Roles and their mail without their types: the supervisor and the actor below are compiled once, and not for each role.
//!
//! Without this, the copies for each role are half of the controllers' code.

use std::any::Any;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, LocalBoxFuture};
use tokio::sync::mpsc;

use super::Role;
use crate::BoxError;

/// Mail for a role, which knows its type.
pub(super) type Letter = Box<dyn Any + Send>;

pub(super) type Factory = Arc<dyn Fn() -> Box<dyn AnyRole> + Send + Sync>;

pub(super) trait AnyRole {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>>;

    fn handle(&mut self, letter: Letter) -> LocalBoxFuture<'_, Result<(), BoxError>>;
}

impl<R: Role> AnyRole for R {
    fn started(&mut self) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        Role::started(self).boxed_local()
    }

    fn handle(&mut self, letter: Letter) -> LocalBoxFuture<'_, Result<(), BoxError>> {
        let mail = letter.downcast::<R::Mail>().expect("a role's inbox holds its own mail");
        Role::handle(self, *mail).boxed_local()
    }
}

pub(super) trait AnyMail: Send {
    /// None when the last inbox is gone.
    fn next(&mut self) -> BoxFuture<'_, Option<Letter>>;
}

impl<Mail: Send + 'static> AnyMail for mpsc::Receiver<Mail> {
    fn next(&mut self) -> BoxFuture<'_, Option<Letter>> {
        async { self.recv().await.map(|mail| Box::new(mail) as Letter) }.boxed()
    }
}
