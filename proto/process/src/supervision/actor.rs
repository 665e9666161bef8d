//! What an actor does.

use std::future::Future;

use crate::BoxError;

/// One actor's state and its behaviour. Messages are handled one at a time, in order; between two
/// messages nothing of the actor runs. Blocking work belongs in `tokio::task::spawn_blocking`.
pub trait Actor: 'static {
    type Message: Send + 'static;

    /// Runs before the first message, also after each restart.
    fn started(&mut self) -> impl Future<Output = Result<(), BoxError>> {
        async { Ok(()) }
    }

    /// Handles one message. An error means that this actor can go on no longer: it is made anew.
    fn handle(&mut self, message: Self::Message) -> impl Future<Output = Result<(), BoxError>>;
}
