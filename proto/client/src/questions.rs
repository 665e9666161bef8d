//! A component's side of `keelson_questions`: it replies to its API server's questions, one at a
//! time, on a thread that nothing else waits for.

use std::sync::Arc;
use std::time::Duration;

use keelson_process::Backoff;
use keelson_process::Shutdown;
use keelson_questions::{Asked, REPLY, RESOURCE};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{Api, Client, Error, Resource, WatchEvent, WatchOptions};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(30);

/// JSON, or a sentence for the user.
pub type Reply = Result<Value, String>;

type Replier<State> = Arc<dyn Fn(&mut State, &RawValue) -> Reply + Send + Sync>;

/// Replies in the background until the shutdown. `State` lasts from one question to the next; it is
/// made anew with each connection, and after `reply` has panicked.
pub fn serve<State, Question>(
    client: &Client,
    shutdown: &Shutdown,
    reply: impl Fn(&mut State, Question) -> Reply + Send + Sync + 'static,
) where
    State: Default + Send + 'static,
    Question: DeserializeOwned,
{
    let replier: Replier<State> =
        Arc::new(
            move |state, question| match serde_json::from_str(question.get()) {
                Ok(question) => reply(state, question),
                Err(error) => Err(format!(
                    "it cannot decode the query, and may be of another release: {error}"
                )),
            },
        );
    let [group, version, resource] = RESOURCE;
    let (api, shutdown) = (
        client.resource(&Resource::new(group, version, resource), ""),
        shutdown.clone(),
    );
    keelson_process::spawn(async move {
        let mut backoff = BACKOFF;
        while !shutdown.has_begun() {
            let ended = tokio::select! {
                ended = keelson_process::supervised!("questions", attend(&api, &replier)) => ended,
                () = shutdown.begun() => return,
            };
            tracing::debug!(?ended, "the API server's stream of queries has ended");
            if ended.is_ok() {
                backoff.reset();
            }
            let pause = if matches!(ended, Err(Error::Api(_))) {
                PAUSE_AFTER_ERROR
            } else {
                backoff.fail()
            };
            tokio::time::sleep(pause).await;
        }
    });
}

async fn attend<State: Default + Send + 'static>(
    api: &Api<Asked<Box<RawValue>>>,
    replier: &Replier<State>,
) -> Result<(), Error> {
    let mut questions = api.watch(&WatchOptions::default()).await?;
    let mut state = State::default();
    while let Some(event) = questions.next().await? {
        let Asked { id, question } = match event {
            WatchEvent::Added(asked) => asked,
            WatchEvent::Error(error) => return Err(Error::Api(error)),
            _ => continue,
        };
        let replier = replier.clone();
        let replied =
            keelson_process::spawn_blocking(move || (replier(&mut state, &question), state)).await;
        let reply;
        (reply, state) = replied.unwrap_or_else(|error| (Err(error.to_string()), State::default()));
        api.create_subresource::<_, IgnoredAny>(&id, REPLY, &reply)
            .await
            .map(drop)
            .or_else(|error| match error {
                // Nobody waits for it any more.
                Error::Api(_) => Ok(()),
                error => Err(error),
            })?;
    }
    Ok(())
}
