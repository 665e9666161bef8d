//! FlowSchemas and PriorityLevelConfigurations, compiled to what a request needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use apiserver_auth::request_info::RequestInfo;
use apiserver_cache::Snapshot;
use apiserver_registry::user::User;
use http::header::HeaderValue;
use keelson_objects::meta;
use serde::Deserialize;
use serde_json::Value;

use super::defaults;
use super::level::Level;
use super::matching::SchemaSpec;
use super::metrics::{Metrics, Series};
use super::shares::{self, Share};

#[derive(Default)]
pub(super) struct Configuration {
    /// The FlowSchemas, in the order in which they are matched. A schema whose priority level does
    /// not exist is left out.
    schemas: Vec<Arc<Schema>>,
    levels: BTreeMap<String, (Share, Arc<Level>)>,
}

/// A FlowSchema with its priority level.
pub(crate) struct Schema {
    pub(super) name: String,
    pub(super) spec: SchemaSpec,
    /// None: exempt.
    pub(super) level: Option<Arc<Level>>,
    pub(super) series: Arc<Series>,
    /// For the response's headers.
    pub uid: HeaderValue,
    pub level_uid: HeaderValue,
}

/// The stored objects by name. A default that is missing counts as it will be created, and a
/// mandatory one as it must be.
fn with_defaults(stored: &Snapshot, defaults: &[Value]) -> BTreeMap<String, Value> {
    let mut objects: BTreeMap<String, Value> = defaults
        .iter()
        .map(|default| (meta::name(default).to_owned(), default.clone()))
        .collect();
    for entry in stored.iter() {
        match entry.value() {
            Ok(mut object) => {
                if let Some(fixed) = defaults::fixed_spec(defaults, entry.name()) {
                    object["spec"] = fixed.clone();
                }
                objects.insert(entry.name().to_owned(), object);
            }
            Err(error) => {
                tracing::error!(%error, "an object of API Priority and Fairness is ignored")
            }
        }
    }
    objects
}

fn uid_header(object: &Value) -> HeaderValue {
    HeaderValue::from_str(meta::uid(object)).unwrap_or(HeaderValue::from_static(""))
}

impl Configuration {
    /// The configuration that follows this one. Levels that stay keep their queues and the requests
    /// in them.
    pub fn followed_by(
        &self,
        seats: u32,
        schemas: &Snapshot,
        levels: &Snapshot,
        metrics: &Arc<Metrics>,
    ) -> Configuration {
        let objects = with_defaults(levels, &defaults::LEVELS);
        let specs: Vec<&Value> = objects.values().map(|level| &level["spec"]).collect();
        let mut next = Configuration::default();
        for (name, share) in objects.keys().zip(shares::divide(seats, &specs)) {
            let known = self.levels.get(name);
            let level = known.map_or_else(|| Level::new(share.shape), |(_, level)| level.clone());
            if known.is_none_or(|(before, _)| before.shape != share.shape) {
                level.reshape(share.shape);
                metrics.set_limits(name, share.shape.nominal, 0);
            }
            next.levels.insert(name.clone(), (share, level));
        }
        for (name, object) in with_defaults(schemas, &defaults::SCHEMAS) {
            let spec = SchemaSpec::deserialize(&object["spec"]);
            let Ok(spec) =
                spec.inspect_err(|error| tracing::error!(name, %error, "a FlowSchema is ignored"))
            else {
                continue;
            };
            let level_name = &spec.priority_level_configuration.name;
            let Some((share, level)) = next.levels.get(level_name) else {
                continue;
            };
            next.schemas.push(Arc::new(Schema {
                level: (!share.is_exempt).then(|| level.clone()),
                series: Arc::new(metrics.series(&name, level_name)),
                uid: uid_header(&object),
                level_uid: uid_header(&objects[level_name]),
                name,
                spec,
            }));
        }
        // The sort is stable, so that names decide between equal precedences.
        next.schemas
            .sort_by_key(|schema| schema.spec.matching_precedence);
        self.forget_what_is_not_in(&next, metrics);
        next
    }

    fn forget_what_is_not_in(&self, next: &Configuration, metrics: &Metrics) {
        let labels = |schema: &Schema| {
            (
                schema.name.clone(),
                schema.spec.priority_level_configuration.name.clone(),
            )
        };
        let kept: Vec<_> = next.schemas.iter().map(|schema| labels(schema)).collect();
        self.schemas
            .iter()
            .filter(|schema| !kept.contains(&labels(schema)))
            .for_each(|schema| schema.series.forget());
        self.levels
            .keys()
            .filter(|name| !next.levels.contains_key(*name))
            .for_each(|name| metrics.forget_level(name));
    }

    pub fn classify(&self, user: &User, info: &RequestInfo<'_>) -> Option<&Arc<Schema>> {
        let matching = self
            .schemas
            .iter()
            .find(|schema| schema.spec.matches(user, info));
        // A user in neither system:authenticated nor system:unauthenticated matches nothing.
        matching.or_else(|| {
            self.schemas
                .iter()
                .find(|schema| schema.name == defaults::CATCH_ALL)
        })
    }

    pub fn lend_idle_seats(&self, metrics: &Metrics) {
        let peaks: Vec<(Share, u32)> = self
            .levels
            .values()
            .map(|(share, level)| (*share, level.take_peak()))
            .collect();
        for ((name, (share, level)), borrowed) in self.levels.iter().zip(shares::borrow(&peaks)) {
            level.set_borrowed(borrowed);
            metrics.set_limits(name, share.shape.nominal, borrowed);
        }
    }
}
