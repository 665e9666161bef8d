//! containerd's events, and what is made of the end of a task.
//!
//! One subscription for the agent's life. When it breaks (containerd was restarted), it is made
//! again and everything is compared with what containerd has: an exit that no event told of is
//! found that way.

use std::path::Path;
use std::sync::Weak;
use std::time::{Duration, SystemTime};

use containerd_client::events::TaskExit;
use containerd_client::services::v1::{
    Container as Stored, PublishRequest, SubscribeRequest, UpdateContainerRequest,
};
use nodeagent_containerd::failed;
use nodeagent_host::untrusted::Handle;
use prost::Message;

use super::record::{EXIT, exit_document};
use super::table::Row;
use super::{
    Container, ContainerState, Error, Event, Exit, Inner, Runtime, TerminationMessagePolicy,
    sandbox,
};

const RECONNECT: Duration = Duration::from_millis(500);
/// As the API documents them for terminationMessagePath and FallbackToLogsOnError.
const MESSAGE_LIMIT: u64 = 4096;
const FALLBACK_BYTES: usize = 2048;
const FALLBACK_LINES: usize = 80;
const EXIT_TOPIC: &str = "/tasks/exit";
const HELLO_TOPIC: &str = "/keelson/hello";
const HELLO_INTERVAL: Duration = Duration::from_millis(20);
const HELLO_LIMIT: usize = 500;

/// Ends with the last handle to the runtime.
pub async fn follow(inner: Weak<Inner>, stream: Subscription) {
    // After a panic there is no stream, and the state is read anew as after a lost one.
    let mut first = Some(stream);
    keelson_process::supervised!("containerd-events", follow_from(&inner, first.take())).await
}

async fn follow_from(inner: &Weak<Inner>, mut stream: Option<Subscription>) {
    loop {
        match futures::future::OptionFuture::from(stream.as_mut().map(Subscription::message)).await
        {
            None => {}
            Some(Ok(Some(envelope))) => {
                let Some(inner) = inner.upgrade() else { return };
                let runtime = Runtime { inner };
                if envelope.topic == EXIT_TOPIC
                    && let Some(event) = envelope.event
                    && let Ok(exit) = TaskExit::decode(event.value.as_slice())
                {
                    runtime.on_exit(exit);
                }
                continue;
            }
            Some(Ok(None)) => tracing::warn!("containerd ended the stream of events"),
            Some(Err(status)) => tracing::warn!(%status, "lost the stream of containerd's events"),
        }
        loop {
            tokio::time::sleep(RECONNECT).await;
            let Some(inner) = inner.upgrade() else { return };
            let runtime = Runtime { inner };
            // Subscribed first: what happens while the lists are read is not missed.
            let Ok(again) = runtime.subscribe().await else {
                continue;
            };
            match runtime.recover().await {
                Ok(()) => {
                    tracing::info!("containerd is back");
                    runtime.inner.table.announce(Event::Resync);
                    stream = Some(again);
                    break;
                }
                Err(error) => tracing::warn!(%error, "cannot read containerd's state"),
            }
        }
    }
}

pub type Subscription = tonic::Streaming<containerd_client::types::Envelope>;

impl Runtime {
    /// When it responds, nothing that happens from then on is missed.
    ///
    /// containerd responds to a subscription with its first event and not before, so one is
    /// published until it comes.
    pub(super) async fn subscribe(&self) -> Result<Subscription, Error> {
        let namespace = &self.inner.options.namespace;
        let filters = [EXIT_TOPIC, HELLO_TOPIC]
            .map(|topic| format!("topic==\"{topic}\",namespace==\"{namespace}\""));
        let mut events = self.inner.containerd.with_timeout(None).events();
        let request = SubscribeRequest {
            filters: filters.to_vec(),
        };
        let mut call = std::pin::pin!(events.subscribe(request));
        let refused = failed("subscribing to events");
        for _ in 0..HELLO_LIMIT {
            if let Ok(response) = tokio::time::timeout(HELLO_INTERVAL, &mut call).await {
                return response.map(tonic::Response::into_inner).map_err(refused);
            }
            let event = containerd_client::to_any(&TaskExit::default());
            let hello = PublishRequest {
                topic: HELLO_TOPIC.into(),
                event: Some(event),
            };
            self.inner
                .containerd
                .events()
                .publish(hello)
                .await
                .map_err(failed("publishing an event"))?;
        }
        Err(refused(tonic::Status::deadline_exceeded(
            "no event of our own came back",
        )))
    }

    fn on_exit(&self, event: TaskExit) {
        // The exit of an exec process is handled by its own waiter.
        if !event.id.is_empty() && event.id != event.container_id {
            return;
        }
        let id = event.container_id;
        if self.inner.table.sandbox(&id).is_some() {
            self.sandbox_ended(&id);
            return;
        }
        // A task that is removed before its start exits too, though the container never ran.
        if super::logs::unstarted_mark(&self.inner.options, &id).exists()
            || self.inner.table.row(&id).is_none()
        {
            return;
        }
        let finished_at = event
            .exited_at
            .map(system_time)
            .unwrap_or_else(SystemTime::now);
        let runtime = self.clone();
        // Not in the way of the next event: it writes to containerd and lets the task go.
        keelson_process::spawn(async move {
            runtime
                .task_ended(&id, event.exit_status as i32, finished_at)
                .await;
        });
    }

    pub(super) fn sandbox_ended(&self, id: &str) {
        let mut was_ready = false;
        let sandbox = self.inner.table.change_sandbox(id, |sandbox| {
            was_ready = sandbox.ready;
            sandbox::ended(sandbox);
        });
        if let Some(sandbox) = sandbox.filter(|_| was_ready) {
            self.inner.table.announce(Event::SandboxExited {
                pod_uid: sandbox.pod.uid,
                sandbox_id: sandbox.id,
            });
        }
    }

    /// Handles the end of a task, in this order: reads the evidence that disappears with the task;
    /// records the exit; deletes the task, which ends the logger, so that the log is complete; and
    /// only then announces the exit. An agent that dies in between finds either the stopped task or
    /// the record.
    pub(super) async fn task_ended(&self, id: &str, exit_code: i32, finished_at: SystemTime) {
        let Some(row) = self.inner.table.begin_end(id) else {
            return;
        };
        let started_at = match row.container.state {
            ContainerState::Running { started_at } => started_at.min(finished_at),
            _ => finished_at,
        };
        // Nobody else will end it now, so without an exit its pod would take it for running.
        let ending = self.record_end(&row, exit_code, started_at, finished_at);
        let exit = keelson_process::supervision::caught("container-exit", ending)
            .await
            .unwrap_or_else(|message| {
                let (started_at, reason) = (Some(started_at), "Error".to_owned());
                Exit {
                    started_at,
                    finished_at,
                    exit_code,
                    signal: 0,
                    reason,
                    message,
                }
            });
        self.tell(id, exit);
    }

    async fn record_end(
        &self,
        row: &Row,
        exit_code: i32,
        started_at: SystemTime,
        finished_at: SystemTime,
    ) -> Exit {
        let id = row.container.id.as_str();
        let oom_killed = exit_code != 0 && self.inner.cgroups.was_oom_killed(&row.record.cgroup);
        let reason = match exit_code {
            _ if oom_killed => "OOMKilled",
            0 => "Completed",
            _ => "Error",
        };
        let file = row.record.termination_message_file.as_deref();
        // Codes past 128 are those of signals, as shells have it; the API's own field stays 0 with
        // containerd.
        let mut exit = Exit {
            started_at: Some(started_at),
            finished_at,
            exit_code,
            signal: 0,
            reason: reason.to_string(),
            message: file.map(termination_message).unwrap_or_default(),
        };
        self.kill_remains(row).await;
        self.write_down(id, &exit).await;
        if let Err(error) = self.delete_task(id).await {
            tracing::warn!(container = id, %error, "cannot remove an ended task");
        }
        let falls_back = row.record.termination_message_policy
            == TerminationMessagePolicy::FallbackToLogsOnError;
        if exit.message.is_empty() && exit_code != 0 && falls_back {
            exit.message = end_of_log(&row.record.log_path);
            self.write_down(id, &exit).await;
        }
        exit
    }

    /// Records and announces the exit of a container whose task is gone or never existed.
    pub(super) async fn settle(&self, id: &str, exit: Exit) {
        if let Some(row) = self.inner.table.begin_end(id) {
            self.kill_remains(&row).await;
            self.kill_shim_if_distrusted(id).await;
            self.write_down(id, &exit).await;
            self.tell(id, exit);
        }
    }

    /// A process that stays runs no code of its own any more. It holds up the pod's next container,
    /// and the release of its volumes.
    pub(super) async fn kill_remains(&self, row: &Row) {
        if let Err(error) = self.empty_cgroup(&row.record.cgroup).await {
            tracing::warn!(container = row.container.id, %error, "cannot end all processes of a container");
        }
    }

    fn tell(&self, id: &str, exit: Exit) {
        let container = self.inner.table.change(id, |container: &mut Container| {
            container.state = ContainerState::Exited(exit);
            container.pid = 0;
        });
        if let Some(container) = container {
            let event = Event::ContainerExited {
                pod_uid: container.pod.uid,
                container_id: id.to_string(),
            };
            self.inner.table.announce(event);
        }
    }

    pub(super) async fn write_down(&self, id: &str, exit: &Exit) {
        match self.write_exit(id, exit).await {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(container = id, %error, "cannot write down how a container ended");
            }
            _ => {}
        }
    }

    async fn write_exit(&self, id: &str, exit: &Exit) -> Result<(), Error> {
        let document =
            exit_document(exit).map_err(|error| Error::InvalidSpec(error.to_string()))?;
        let stored = Stored {
            id: id.to_string(),
            extensions: [(EXIT.to_string(), document)].into(),
            ..Stored::default()
        };
        let paths = vec![format!("extensions.{EXIT}")];
        let request = UpdateContainerRequest {
            container: Some(stored),
            update_mask: Some(prost_types::FieldMask { paths }),
        };
        self.inner
            .containerd
            .containers()
            .update(request)
            .await
            .map_err(failed("updating container"))?;
        Ok(())
    }
}

pub(super) fn system_time(timestamp: prost_types::Timestamp) -> SystemTime {
    SystemTime::try_from(timestamp).unwrap_or_else(|_| SystemTime::now())
}

fn termination_message(file: &Path) -> String {
    let text = Handle::open(file).and_then(|file| file.read_start(MESSAGE_LIMIT));
    String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
}

/// The last lines of the log, without the times.
fn end_of_log(path: &Path) -> String {
    use std::io::{Read, Seek, SeekFrom};
    // More than enough for what is kept, with the times of its lines.
    const WINDOW: u64 = (FALLBACK_BYTES + FALLBACK_LINES * 64) as u64;
    let read = || -> std::io::Result<Vec<u8>> {
        let mut file = Handle::open(path)?.reader()?;
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(length.saturating_sub(WINDOW)))?;
        let mut text = Vec::new();
        file.take(WINDOW).read_to_end(&mut text)?;
        Ok(text)
    };
    let text = read().unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    // The text of each line, and whether it ends with it.
    let lines: Vec<(&str, bool)> = text
        .lines()
        .filter_map(|line| {
            let mut fields = line.splitn(4, ' ');
            let is_line =
                fields.next()?.ends_with('Z') && matches!(fields.next()?, "stdout" | "stderr");
            let is_whole = fields.next()? != "P";
            is_line.then_some((fields.next()?, is_whole))
        })
        .collect();
    let mut message = String::new();
    for (text, is_whole) in &lines[lines.len().saturating_sub(FALLBACK_LINES)..] {
        message.push_str(text);
        if *is_whole {
            message.push('\n');
        }
    }
    message.split_off(message.ceil_char_boundary(message.len().saturating_sub(FALLBACK_BYTES)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_end_of_a_log_is_its_text() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("0.log");
        let mut text = String::new();
        for number in 0..200 {
            text += &format!("2026-01-01T00:00:00.000000000Z stderr F line {number}\n");
        }
        fs::write(&path, text).expect("write");
        let end = end_of_log(&path);
        assert!(
            end.ends_with("line 198\nline 199\n") && end.starts_with("line 120\n"),
            "{end}"
        );
        assert!(end.len() <= FALLBACK_BYTES);
        assert_eq!(end_of_log(Path::new("/nonexistent")), "");
        let time = "2026-01-01T00:00:00.000000000Z";
        fs::write(
            &path,
            format!("{time} stdout F whole\n{time} stdout P be\n{time} stdout P gun\n"),
        )
        .expect("write");
        assert_eq!(
            end_of_log(&path),
            "whole\nbegun",
            "what was not ended gets no end"
        );
    }
}
