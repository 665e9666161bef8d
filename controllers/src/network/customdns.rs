//! Reports the lines of the ConfigMap `coredns-custom` that have no effect. Each node applies the
//! ConfigMap itself, and says nothing.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::events::EventRecorder;
use keelson_client::informer::{Informer, InformerOptions};
use keelson_client::{Client, ObjectKey, reference};
use keelson_corefile::{NAME, NAMESPACE, Problem};
use keelson_process::Shutdown;

use crate::framework::{Context, Entry, Error, Reconciler, entry, follow};

pub const ENTRY: Entry = Entry {
    name: "custom-dns-controller",
    prepare: |_| entry::ready(start),
};

/// With the event that lists the other lines, these stay below the ten from which the recorder
/// combines events of one reason.
const MAX_EXPLAINED: usize = 8;
const MAX_MESSAGE_BYTES: usize = 1000;
/// Events expire after an hour, and a mistake should stay visible.
const REPEAT_AFTER: Duration = Duration::from_secs(55 * 60);

async fn start(context: Arc<Context>) {
    let queue = context.queue();
    let options = InformerOptions::default()
        .namespace(NAMESPACE)
        .fields(format!("metadata.name={NAME}"));
    let maps = context.own_informer(options);
    let reporter = Reporter {
        client: context.client.clone(),
        shutdown: context.shutdown.clone(),
        maps: maps.clone(),
    };
    maps.synced().await;
    context.start_workers(ENTRY.name, 1, &queue, Arc::new(reporter));
    context.spawn_vital(ENTRY.name, async move {
        let changed = |old: Option<&ConfigMap>, new: &ConfigMap| {
            if old.is_none_or(|old| (&old.data, &old.binary_data) != (&new.data, &new.binary_data))
            {
                queue.add(ObjectKey::new(NAMESPACE, NAME));
            }
        };
        follow::changes(&maps, &maps, &queue, changed).await;
    });
}

struct Reporter {
    client: Client,
    shutdown: Shutdown,
    maps: Informer<ConfigMap>,
}

impl Reconciler for Reporter {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, Error> {
        let Some(map) = self.maps.get_key(key) else {
            return Ok(None);
        };
        let (_, problems) = keelson_corefile::read(&map.data.clone().unwrap_or_default(), &[]);
        let (harmless, mistakes): (Vec<_>, Vec<_>) = problems
            .into_iter()
            .partition(|problem| problem.is_harmless);
        // A recorder allows an object 25 events at once, which a few edits in a row would use up.
        // So each version gets its own.
        let (events, about) = (
            EventRecorder::new(&self.client, ENTRY.name, "", &self.shutdown),
            reference(map.as_ref()),
        );
        for message in messages(&mistakes) {
            events.warning(&about, "LineIgnored", message);
        }
        for message in messages(&harmless) {
            events.normal(&about, "SettingIgnored", message);
        }
        // kubectl puts a file there if it is not UTF-8.
        let binary = map.binary_data.iter().flat_map(|data| data.keys()).next();
        if let Some(key) = binary {
            events.warning(
                &about,
                "KeyIgnored",
                format!("{key} is in binaryData, which is not read: save it as UTF-8"),
            );
        }
        if binary.is_some() || !mistakes.is_empty() {
            return Ok(Some(REPEAT_AFTER));
        }
        events.normal(
            &about,
            "Accepted",
            "All hosts, rewrites and forwards are valid",
        );
        Ok(None)
    }
}

fn messages(problems: &[Problem]) -> Vec<String> {
    let (explained, rest) = problems.split_at(problems.len().min(MAX_EXPLAINED));
    let mut messages = Vec::from_iter(explained.iter().map(ToString::to_string));
    if rest.is_empty() {
        return messages;
    }
    let lines_of_key = |problems: &[Problem]| {
        let lines = Vec::from_iter(problems.iter().map(|problem| problem.line.to_string()));
        format!("{}, line {}", problems[0].key, lines.join(", "))
    };
    let mut list =
        Vec::from_iter(rest.chunk_by(|a, b| a.key == b.key).map(lines_of_key)).join("; ");
    list.truncate(list.floor_char_boundary(MAX_MESSAGE_BYTES));
    messages.push(format!("Also ignored: {list}"));
    messages
}

#[cfg(test)]
mod tests {
    #[test]
    fn many_mistakes_take_few_events() {
        let data = [
            ("a.override".to_owned(), "whoami\n".repeat(10)),
            ("b.override".to_owned(), "}".to_owned()),
        ];
        let messages = super::messages(&keelson_corefile::read(&data.into(), &[]).1);
        assert_eq!(
            messages[0],
            "a.override, line 1: `whoami`: only hosts, rewrite name and forward are supported"
        );
        assert_eq!(
            messages[8..],
            ["Also ignored: a.override, line 9, 10; b.override, line 1"]
        );
    }
}
