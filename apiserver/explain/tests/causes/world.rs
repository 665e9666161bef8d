//! A cluster's objects and its components' replies, read from the text of a case.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::{Entry, Usage, decode};
use apiserver_cluster::caller::Parameters;
use apiserver_cluster::observed::{Access, Observed};
use apiserver_registry::user::User;
use apiserver_registry::{Kind, Registry, Subresource};
use apiserver_storage::health::{Alarm, Health};
use apiserver_validation::conditions;
use apiserver_validation::fields::Fields;
use jiff::{SignedDuration, Timestamp};
use keelson_grpc::node::listeners_response::Listener;
use keelson_grpc::observation::connection::Outcome;
use keelson_grpc::observation::examine_response::Container;
use keelson_grpc::observation::response::Reason;
use keelson_grpc::observation::{self as wire};
use keelson_grpc::paths::{Layer, Path};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use keelson_questions::scheduler::Verdicts;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::memory::Memory;
use crate::model::{Any, Object, Pod, Time};
use crate::objects::{Ref, Resource};
use crate::view::components::Components;
use crate::view::history::Change;
use crate::view::machines::Findings;
use crate::view::{Source, Visible, nodes};
use crate::{paths, why};

const NOW: Timestamp = Timestamp::constant(2_000_000_000, 0);

/// Builds a message, which has no JSON form, from the fields of a fact.
macro_rules! message {
    ($type:path, $fact:ident, [$($field:ident),*] $(, $own:ident = $value:expr)*) => {{
        let mut message = <$type>::default();
        $(message.$field = serde_json::from_value($fact[stringify!($field)].clone()).unwrap_or_default();)*
        $(message.$own = $value.expect(stringify!($own)).into();)*
        message
    }};
}

#[derive(Clone, Default)]
pub struct World {
    /// Objects and replies by `kind/name`, and their templates by `kind/`.
    facts: BTreeMap<String, Value>,
    settings: BTreeMap<String, String>,
}

/// Turns `-30s` into the time 30 seconds ago.
fn resolve_times(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(resolve_times),
        Value::Object(members) => members.values_mut().for_each(resolve_times),
        Value::String(text) if text.starts_with('-') => {
            text.parse()
                .into_iter()
                .for_each(|offset: SignedDuration| *text = (NOW + offset).to_string());
        }
        _ => {}
    }
}

impl World {
    pub fn new(text: &str) -> World {
        let (mut world, mut shorthands) = (World::default(), Vec::new());
        for (key, rest) in text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split_once(':'))
        {
            let rest = shorthands
                .iter()
                .fold(rest.trim().to_owned(), |text, it: &(&str, String)| {
                    text.replace(it.0, &it.1)
                });
            match key.split_once('/') {
                None if key.starts_with('$') => shorthands.insert(0, (key, rest)),
                None => drop(world.settings.insert(key.to_owned(), rest)),
                Some(_) if rest == "gone" => drop(world.facts.remove(key).expect(key)),
                Some((kind, name)) => world.patch(kind, name, &rest),
            }
        }
        world
    }

    fn patch(&mut self, kind: &str, name: &str, fields: &str) {
        let (key, template) = (
            format!("{kind}/{name}"),
            self.facts.get(&format!("{kind}/")).cloned(),
        );
        let fact = self
            .facts
            .entry(key.clone())
            .or_insert(template.unwrap_or_default());
        (fact["metadata"]["name"], fact["metadata"]["uid"]) = (name.into(), key.into());
        for (path, mut value) in
            serde_yaml_ng::from_str::<Map<_, _>>(&format!("{{{fields}}}")).expect(fields)
        {
            resolve_times(&mut value);
            if let Some((kind, status)) = path.split_once('=') {
                (value["type"], value["status"]) = (kind.into(), status.into());
                let since = value["since"].as_str().map_or(
                    (NOW - SignedDuration::from_secs(300)).to_string(),
                    Into::into,
                );
                conditions::set(&mut fact["status"], value, &since);
                continue;
            }
            *path
                .split('.')
                .fold(&mut *fact, |above, step| match step.parse::<usize>() {
                    Ok(index) => &mut above[index],
                    Err(_) => &mut above[step],
                }) = value;
        }
    }

    pub fn setting(&self, key: &str) -> Vec<&str> {
        self.settings
            .get(key)
            .into_iter()
            .flat_map(|text| text.split("; "))
            .collect()
    }

    fn all(&self, kind: &str) -> impl Iterator<Item = &Value> {
        let is_of_kind = move |key: &str| {
            key.split_once('/')
                .is_some_and(|it| it.0 == kind && !it.1.is_empty())
        };
        self.facts
            .iter()
            .filter(move |(key, _)| is_of_kind(key))
            .map(|(_, fact)| fact)
    }

    fn parsed<T: DeserializeOwned>(&self, kind: &str) -> Vec<T> {
        self.all(kind)
            .map(|fact| serde_json::from_str(&fact.to_string()).expect(kind))
            .collect()
    }

    fn may_list(&self, resource: &str) -> bool {
        !self.setting("hidden").contains(&resource)
    }

    fn findings(&self, kind: &str) -> Findings {
        let parse = |it: &Value| {
            (
                meta::name(it).to_owned(),
                serde_json::from_value(it["finds"].clone()).expect(kind),
            )
        };
        self.all(kind)
            .filter(|_| self.may_list("nodes"))
            .map(parse)
            .collect()
    }

    fn view(&self) -> Visible {
        let (mut kinds, mut entries) = (Vec::new(), BTreeMap::new());
        for (key, template) in self
            .facts
            .iter()
            .filter(|(key, it)| key.ends_with('/') && it.present("apiVersion"))
        {
            let ((group, version), plural) = (
                meta::split_api_version(meta::api_version(template)),
                template.text("plural"),
            );
            let kind = Kind::new(
                group.to_owned(),
                version.to_owned(),
                meta::kind(template).to_owned(),
                plural.to_owned(),
            )
            .subresource(Subresource::status())
            .selectable_field("spec.nodeName", |pod| pod["spec"].text("nodeName").into())
            .selectable_field("involvedObject.uid", |event| {
                event["involvedObject"].text("uid").into()
            })
            .selectable_field("reason", |event| event.text("reason").into());
            let kind = if meta::namespace(template).is_empty() {
                kind.cluster_scoped()
            } else {
                kind
            };
            let stored = self
                .all(key.trim_end_matches('/'))
                .zip(1..)
                .map(|(object, revision)| {
                    let key = kind.relative_key(meta::namespace(object), meta::name(object));
                    Arc::new(
                        decode(&kind, &key, object.to_string().as_bytes(), revision)
                            .expect("an object"),
                    )
                });
            entries.insert(plural.to_owned(), stored.collect());
            kinds.push(kind);
        }
        let [hidden, late] = ["hidden", "late"]
            .map(|key| self.setting(key).into_iter().map(str::to_owned).collect());
        let objects = Objects {
            registry: Registry::new(kinds),
            entries,
            hidden,
            late: Mutex::new(late),
        };
        Visible::new(objects, NOW, Memory::of(&User::default(), usize::MAX))
    }

    pub fn ask(&self, question: &str) -> why::Report {
        let (key, query) = question.split_once('?').unwrap_or((question, ""));
        let object = (key != "all").then(|| Any::from_value(self.facts.get(key).expect(key)));
        let report = why::report(
            &self.view(),
            self,
            object.as_deref(),
            &Parameters::parse(query),
        )
        .expect(question);
        assert!(
            !report.notes.concat().contains("usual form"),
            "{:?}",
            self.facts
        );
        report
    }
}

struct Objects {
    registry: Registry,
    entries: BTreeMap<String, Vec<Arc<Entry>>>,
    hidden: BTreeSet<String>,
    /// The first list of these resources is empty.
    late: Mutex<BTreeSet<String>>,
}

impl Source for Objects {
    fn registry(&self) -> &Registry {
        &self.registry
    }

    fn require(&self, access: RequestInfo<'_>) -> Result<(), StatusError> {
        if self.hidden.contains(access.resource) {
            Err(StatusError::bad_request("hidden"))
        } else {
            Ok(())
        }
    }

    fn entry(&self, (_, resource): Resource, namespace: &str, name: &str) -> Option<Arc<Entry>> {
        self.entries
            .get(resource)?
            .iter()
            .find(|it| it.namespace() == namespace && it.name() == name)
            .cloned()
    }

    fn scan(&self, (_, resource): Resource, namespace: &str, visit: &mut dyn FnMut(&Arc<Entry>)) {
        let is_late = self
            .late
            .lock()
            .expect("no test has panicked")
            .remove(resource);
        let all = self
            .entries
            .get(resource)
            .filter(|_| !is_late)
            .into_iter()
            .flatten();
        all.filter(|entry| namespace.is_empty() || entry.namespace() == namespace)
            .for_each(visit);
    }
}

impl Components for World {
    fn has_time(&self) -> bool {
        true
    }

    fn nodes(&self, namespace: &str, _: bool) -> nodes::OfNodes {
        let seen = |it: &Value| Some(message!(wire::Seen, it, [count, seconds_ago]));
        let mut all = wire::Observations::default();
        all.connections.extend(self.all("connection").map(|it| message! {
            wire::Connection, it, [client, server, protocol, port], outcome = Outcome::from_str_name(it.text("outcome")), seen = seen(it)
        }));
        all.lookups.extend(self.all("lookup").map(|it| {
            message!(
                wire::Lookup,
                it,
                [client, name, is_server_failure],
                seen = seen(it)
            )
        }));
        all.strains.extend(self.all("strain").map(|it| message! {
            wire::Strain, it, [pod_uid, name, amount, total, disk], kind = wire::strain::Kind::from_str_name(it.text("kind"))
        }));
        all.responses.extend(self.all("response").map(|it| {
            message! {
                wire::Response, it, [kind, namespace, name, status, error, protocol, host, path, has_succeeded],
                reason = Reason::from_str_name(it.text("reason")), seen = seen(it)
            }
        }));
        nodes::combine(&self.view(), namespace, vec![("n".to_owned(), all)])
    }

    fn paths(&self, _: &[&str]) -> paths::Survey {
        let path = |it: &Value| {
            message! {
                Path, it, [from, to, address, port, sent, received, mtu, largest], layer = Layer::from_str_name(it.text("layer"))
            }
        };
        paths::Survey::of(&Vec::from_iter(self.all("path").map(path)))
    }

    fn agents(&self) -> Findings {
        self.findings("agent")
    }

    fn machines(&self, _: &[&str]) -> Findings {
        self.findings("machine")
    }

    fn settings_applied(&self) -> Vec<Time> {
        self.all("settings")
            .map(|it| it.text("time").to_owned().into())
            .filter(|_| self.may_list("nodes"))
            .collect()
    }

    fn servers(&self) -> Observed {
        Observed {
            denials: self.parsed("denial"),
            watches: self.parsed("watch"),
            webhooks: self.parsed("call"),
        }
    }

    fn denial(&self, _: &str, access: &Access) -> Option<String> {
        self.setting("allowed")
            .iter()
            .all(|name| !access.user.ends_with(name))
            .then(String::new)
    }

    fn changes(&self, parameters: &[(&str, &str)]) -> Vec<Change> {
        let (mut changes, name) = (
            self.parsed::<Change>("change"),
            parameters.iter().find(|it| it.0 == "name"),
        );
        changes
            .iter_mut()
            .zip(1..)
            .for_each(|(change, revision)| change.revision = revision);
        changes.retain(|change| self.may_list(change.resource().1));
        changes
            .into_iter()
            .filter(|it| name.map_or(!it.is_by_component(), |name| name.1 == it.name))
            .collect()
    }

    fn store(&self, _: bool) -> Option<Health> {
        let store = self.facts.get("store/cluster")?;
        let alarm = |name| {
            (
                if name == "NoSpace" {
                    Alarm::NoSpace
                } else {
                    Alarm::Corrupt
                },
                None,
            )
        };
        let alarms = store.strings("alarms").map(alarm).collect();
        Some(Health {
            alarms,
            ..message!(Health, store, [absent, learners])
        })
    }

    fn memory(&self) -> Usage {
        let used = self
            .facts
            .get("store/cluster")
            .and_then(|store| store.int("objectsMiB"))
            .unwrap_or_default();
        Usage {
            used: (used as usize) << 20,
            limit: 1 << 30,
            machine: 3 << 30,
        }
    }

    fn verdicts(&self, _: &Ref) -> Option<Verdicts> {
        Some(Verdicts {
            nodes: self.parsed("verdict"),
            omitted: 0,
        })
    }

    fn last_lines(&self, pod: &Pod, _: &str, _: bool) -> Option<Vec<String>> {
        Some(
            self.facts[&pod.uid]
                .strings("log")
                .map(str::to_owned)
                .collect(),
        )
    }

    fn listeners(&self, pod: &Pod) -> Option<Vec<Listener>> {
        let all = self.facts[&pod.uid].items("listeners").iter();
        Some(
            all.map(|it| message!(Listener, it, [protocol, address, port]))
                .collect(),
        )
    }

    fn examine(&self, pod: &Pod) -> Option<Vec<Container>> {
        let it = &self.facts[&pod.uid]["examined"];
        Some(vec![
            message! { Container, it, [name, newer_digest, deaf_process, waiting_child, empty_mount, written_directory, hides_files] },
        ])
    }

    fn dial(&self, _: &Pod, _: SocketAddr) -> Result<String, StatusError> {
        Ok(self.setting("dial").concat())
    }
}
