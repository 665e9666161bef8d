//! The life of one request's audit event, and how code deep in the pipeline adds to it without
//! being handed it.

use std::sync::Arc;

use apiserver_registry::user::User;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use parking_lot::Mutex;
use serde_json::Value;

use super::backends::Backends;
use super::confidential::NO_MESSAGE;
use super::event::{Event, OBJECT_LIMIT, ResponseStatus, limited};
use super::policy::{Level, Stage};

tokio::task_local! {
    static CURRENT: Option<Arc<Mutex<Event>>>;
}

/// A request that the policy records. Dropping it writes the last stage, so no way of ending a
/// request goes unrecorded.
pub struct Record {
    event: Arc<Mutex<Event>>,
    backends: Arc<Backends>,
    /// A request whose sender is unknown has one stage only.
    is_finished: bool,
}

/// The event that annotations go to, if any.
pub struct Scope(Option<Arc<Mutex<Event>>>);

impl Scope {
    pub fn of(record: Option<&Record>) -> Scope {
        Scope(record.map(|record| record.event.clone()))
    }

    /// That of this task, for work that goes on in another.
    pub fn current() -> Scope {
        Scope(CURRENT.try_with(Option::clone).ok().flatten())
    }

    pub fn run<Work: Future>(self, work: Work) -> impl Future<Output = Work::Output> {
        CURRENT.scope(self.0, work)
    }
}

fn with_event(change: impl FnOnce(&mut Event)) {
    // Outside a request there is nothing to add to.
    let _ = CURRENT.try_with(|event| event.as_ref().map(|event| change(&mut event.lock())));
}

/// Adds an annotation to the audit event of the request that this task serves. `value` is not
/// called if there is none.
pub fn annotate(key: &str, value: impl FnOnce() -> String) {
    with_event(|event| event.annotate(key, value));
}

/// Completes the event's object reference from an object, where the request's path has left
/// something open.
pub fn identify(object: &Value) {
    with_event(|event| {
        let Some(reference) = &mut event.object_ref else {
            return;
        };
        let fields = [
            (&mut reference.name, meta::name(object)),
            (&mut reference.uid, meta::uid(object)),
            (
                &mut reference.resource_version,
                meta::resource_version(object),
            ),
        ];
        for (field, value) in fields.into_iter().filter(|(field, _)| field.is_empty()) {
            *field = limited(value);
        }
    });
}

/// From here on, an error may quote the request's body or a stored object.
pub fn executing() {
    with_event(|event| event.is_executing = true);
}

/// Records the request's body, if the policy asks for it.
pub fn request_object(decode: impl FnOnce() -> Option<Value>) {
    with_event(|event| {
        if event.detail.level >= Level::Request {
            event.request_object = decode().and_then(|object| event.embed(object));
        }
    });
}

/// Records the response's body, if the policy asks for it. `size` is that of its JSON.
pub fn response_object(size: impl FnOnce() -> usize, decode: impl FnOnce() -> Option<Value>) {
    with_event(|event| match event.detail.level {
        Level::RequestResponse if size() > OBJECT_LIMIT => event.mark_truncated(),
        Level::RequestResponse => {
            event.response_object = decode().and_then(|object| event.embed(object))
        }
        _ => {}
    });
}

impl Record {
    pub(super) fn new(event: Event, backends: Arc<Backends>) -> Record {
        Record {
            event: Arc::new(Mutex::new(event)),
            backends,
            is_finished: false,
        }
    }

    /// Writes the first stage.
    ///
    /// # Errors
    /// A backend in `blocking-strict` mode could not take it, so the request must not run.
    pub async fn received(&self) -> Result<(), StatusError> {
        let Some(line) = self.encode(Stage::RequestReceived) else {
            return Ok(());
        };
        match self.backends.write_first(line).await {
            true => Ok(()),
            false => Err(StatusError::internal("failed to store audit event")),
        }
    }

    pub fn impersonating(&self, user: &Arc<User>, constraint: Option<&'static str>) {
        self.event.lock().impersonated = Some((user.clone(), constraint));
    }

    pub fn failed(&self, error: &StatusError) {
        let (mut event, mut status) = (self.event.lock(), error.status().clone());
        if event.withholds(error) {
            (status.message, status.details) = (NO_MESSAGE.to_owned(), None);
        }
        let (message, status) = (limited(&status.message), status.to_value());
        let (reason, code) = (status["reason"].clone(), error.code());
        event.status = Some(ResponseStatus {
            status: "Failure",
            message,
            reason,
            code,
            ..ResponseStatus::default()
        });
        if event.detail.level == Level::RequestResponse {
            event.response_object = event.embed(status);
        }
    }

    /// The response's code is known. A long-running request has a stage of its own for that.
    pub fn responding(&self, code: u16, is_long_running: bool) {
        self.event.lock().status.get_or_insert_default().code = code;
        if is_long_running {
            self.write(Stage::ResponseStarted);
        }
    }

    /// Ends the record of a request whose credentials are nobody's, with the one stage that
    /// upstream writes for it.
    pub fn unauthenticated(mut self, message: String) {
        let reason = "Unauthorized".into();
        let status = ResponseStatus {
            status: "Failure",
            message,
            reason,
            code: 401,
            ..ResponseStatus::default()
        };
        self.event.lock().status = Some(status);
        self.write(Stage::ResponseStarted);
        self.is_finished = true;
    }

    fn encode(&self, stage: Stage) -> Option<Vec<u8>> {
        let event = self.event.lock();
        event.detail.records(stage).then(|| event.encode(stage))
    }

    fn write(&self, stage: Stage) {
        if let Some(line) = self.encode(stage) {
            self.backends.write(line);
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        let (stage, status, message, code) = match std::thread::panicking() {
            true => (Stage::Panic, "Failure", "APIServer panic'd", 500),
            false => (
                Stage::ResponseComplete,
                "Success",
                "Connection closed early",
                200,
            ),
        };
        let unanswered = || ResponseStatus {
            status,
            message: message.to_owned(),
            code,
            ..ResponseStatus::default()
        };
        self.event.lock().status.get_or_insert_with(unanswered);
        self.write(stage);
    }
}
