//! What the registry knows of a controller: its name, and how to start it from the options.

use std::future::Future;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::error::Error;
use crate::framework::context::Context;
use crate::options::Options;

/// A controller as the registry lists it.
pub struct Entry {
    /// The name under which `--controllers` knows it: upstream's.
    pub name: &'static str,
    /// Reads and checks what the controller needs of the options, before anything is started.
    pub prepare: fn(&Options) -> Prepared,
}

/// A controller that can be started, or nothing where the options leave it nothing to do.
pub type Prepared = Result<Option<Start>, Error>;

/// Starts a controller. Done when it runs: each waits for its own caches, none for another
/// controller.
pub type Start = Box<dyn FnOnce(Arc<Context>) -> BoxFuture<'static, ()> + Send>;

/// A controller that needs nothing more than this function.
pub fn ready<F>(start: impl FnOnce(Arc<Context>) -> F + Send + 'static) -> Prepared
where
    F: Future<Output = ()> + Send + 'static,
{
    Ok(Some(Box::new(move |context| start(context).boxed())))
}

/// The same for a function that takes what was read from the options.
pub fn with<S: Send + 'static, F>(settings: S, start: fn(Arc<Context>, S) -> F) -> Prepared
where
    F: Future<Output = ()> + Send + 'static,
{
    ready(move |context| start(context, settings))
}
