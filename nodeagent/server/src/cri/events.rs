//! `GetContainerEvents`, without which Falco does not use a runtime. Events are the differences
//! between two views of the node, so a slow client needs no queue.

use std::time::{Duration, SystemTime};

use futures::Stream;
use nodeagent_runtime::Container;
use prost::Message as _;
use serde_json::Value;

use super::messages::{self as cri, nanoseconds};
use super::service::Service;
use super::view::{self, View};

/// The runtime announces starts and exits, and nothing else.
const POLL: Duration = Duration::from_secs(2);

pub fn follow(service: Service) -> impl Stream<Item = Vec<u8>> + Send + 'static {
    let mut announcements = service.context.runtime.events();
    async_stream::stream! {
        let mut before = service.view().await.unwrap_or_default();
        while !matches!(tokio::time::timeout(POLL, announcements.recv()).await, Ok(None)) {
            let Ok(now) = service.view().await else { continue };
            for event in between(&before, &now) {
                yield event.encode_to_vec();
            }
            before = now;
        }
    }
}

fn between(before: &View, now: &View) -> Vec<cri::Event> {
    let state_in = |view: &View, id: &str| {
        view.containers
            .iter()
            .find(|one| one.id == id)
            .map(view::state)
    };
    let mut events = Vec::new();
    for container in &now.containers {
        // It may have passed through several states.
        let first =
            state_in(before, &container.id).map_or(cri::CONTAINER_CREATED, |state| state + 1);
        let never_ran = container
            .exit()
            .is_some_and(|exit| exit.started_at.is_none());
        let passed = (first..=view::state(container))
            .filter(|state| !(never_ran && *state == cri::CONTAINER_RUNNING));
        events.extend(passed.map(|state| event(now, container, state)));
    }
    for container in before
        .containers
        .iter()
        .filter(|one| state_in(now, &one.id).is_none())
    {
        if container.is_running() {
            events.push(event(before, container, cri::CONTAINER_EXITED));
        }
        events.push(event(before, container, cri::CONTAINER_DELETED_EVENT));
    }
    events
}

fn event(view: &View, container: &Container, kind: i32) -> cri::Event {
    let of_its_pod = view
        .containers
        .iter()
        .filter(|one| one.sandbox_id == container.sandbox_id);
    cri::Event {
        container_id: container.id.clone(),
        kind,
        created_at: nanoseconds(SystemTime::now()),
        sandbox: view
            .find_sandbox(&container.sandbox_id)
            .ok()
            .map(|sandbox| view.sandbox_status(sandbox)),
        containers: of_its_pod
            .map(|one| view.container_status(one, &Value::Null))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cri::view::tests::container;

    #[test]
    fn no_step_of_a_container_is_left_out() {
        let view = |containers: [(&str, bool); 3]| View {
            containers: containers
                .map(|(id, is_running)| container(id, is_running))
                .into(),
            ..View::default()
        };
        let before = view([("same", true), ("started", false), ("gone", true)]);
        let now = view([("same", true), ("started", true), ("new", true)]);
        let events: Vec<_> = between(&before, &now)
            .iter()
            .map(|it| format!("{} {}", it.container_id, it.kind))
            .collect();
        assert_eq!(events, ["started 1", "new 0", "new 1", "gone 2", "gone 3"]);
    }
}
