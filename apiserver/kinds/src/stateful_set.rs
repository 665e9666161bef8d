//! StatefulSet (apps/v1).

use std::collections::HashSet;

use apiserver_registry::tables::cells;
use apiserver_registry::{Context, Kind, Strategy, Subresource};
use apiserver_validation::claims::validate_spec as validate_claim;
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, names, percent, selectors};
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

use super::pod::{defaults, template};
use super::{persistent_volume_claim as claims, replicas};

/// What an update may change of the spec.
const CHANGEABLE: &[&str] = &[
    "replicas",
    "ordinals",
    "template",
    "updateStrategy",
    "revisionHistoryLimit",
    "persistentVolumeClaimRetentionPolicy",
    "minReadySeconds",
];

pub fn kind() -> Kind {
    let mut columns = vec![
        cells::name_column(),
        cells::ready_column(),
        cells::age_column(),
    ];
    columns.extend(cells::template_columns());
    Kind::new("apps", "v1", "StatefulSet", "statefulsets")
        .short_names(&["sts"])
        .categories(&["all"])
        .traced()
        .with_generation()
        .columns(columns)
        .subresource(replicas::scale())
        .subresource(Subresource::status())
        .strategy(StatefulSetStrategy)
}

struct StatefulSetStrategy;

impl Strategy for StatefulSetStrategy {
    fn default(&self, set: &mut Value) {
        let spec = set.object("spec");
        let strategy = spec.object("updateStrategy");
        if strategy.text("type").is_empty() {
            strategy.put("type", "RollingUpdate");
            // The schema's defaults are set before these, so they reach only a struct that the
            // client has sent.
            strategy.put_if_absent(
                "rollingUpdate",
                json!({ "partition": 0, "maxUnavailable": 1 }),
            );
        }
        for claim in spec.items_mut("volumeClaimTemplates") {
            claims::default_template(claim);
        }
        defaults::of_spec(spec.object("template").object("spec"));
    }

    fn prepare_for_create(&self, _context: &Context<'_>, set: &mut Value) {
        set.put("status", json!({ "replicas": 0, "availableReplicas": 0 }));
    }

    fn validate(&self, _context: &Context<'_>, set: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate_spec(set.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_update(&self, _context: &Context<'_>, set: &Value, old: &Value) -> Vec<FieldError> {
        let fixed = |set: &Value| {
            let mut spec = set.sub("spec").clone();
            CHANGEABLE
                .iter()
                .for_each(|field| drop(spec.remove_field(field)));
            spec
        };
        let mut errors = Errors::new();
        if !same(&fixed(set), &fixed(old)) {
            let (last, first) = (
                CHANGEABLE[CHANGEABLE.len() - 1],
                &CHANGEABLE[..CHANGEABLE.len() - 1],
            );
            let first: Vec<String> = first.iter().map(|field| format!("'{field}'")).collect();
            let detail = format!(
                "updates to statefulset spec for fields other than {} and '{last}' are forbidden",
                first.join(", ")
            );
            errors.forbidden(&Path::root("spec"), detail);
        }
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        set: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        const PARTS: &[&str] = &[
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
        ];
        const COUNTS: &[&str] = &[
            "replicas",
            "readyReplicas",
            "currentReplicas",
            "updatedReplicas",
            "availableReplicas",
            "observedGeneration",
            "collisionCount",
        ];
        let mut errors = Errors::new();
        let status = set.sub("status");
        replicas::validate_status(status, COUNTS, PARTS, &mut errors);
        replicas::available_are_ready(status, "status.readyReplicas", &mut errors);
        replicas::collisions_grow(status, old.sub("status"), &mut errors);
        errors.into_vec()
    }

    /// It becomes a label of the pods, and part of their names.
    fn validate_name(&self, name: &str, prefix: bool) -> Vec<String> {
        names::label(name, prefix)
    }

    fn warnings(&self, _context: &Context<'_>, set: &Value, old: Option<&Value>) -> Vec<String> {
        let mut warnings = template::warnings(set, old);
        let (spec, path) = (set.sub("spec"), Path::root("spec"));
        let templates = path.child("volumeClaimTemplates");
        for (index, claim) in spec.items("volumeClaimTemplates").iter().enumerate() {
            warnings.extend(claims::warnings_of_spec(
                claim.sub("spec"),
                &format!("{}.", templates.index(index)),
            ));
        }
        if spec
            .int("revisionHistoryLimit")
            .is_some_and(|limit| limit < 0)
        {
            let detail =
                "a negative value retains all historical revisions; a value >= 0 is recommended";
            warnings.push(format!("{}: {detail}", path.child("revisionHistoryLimit")));
        }
        warnings
    }
}

fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    let policy = spec.text("podManagementPolicy");
    if !["OrderedReady", "Parallel"].contains(&policy) {
        errors.invalid(
            &path.child("podManagementPolicy"),
            policy,
            "must be 'OrderedReady' or 'Parallel'",
        );
    }
    validate_strategy(
        spec.sub("updateStrategy"),
        &path.child("updateStrategy"),
        errors,
    );
    let (retention, retention_path) = (
        spec.sub("persistentVolumeClaimRetentionPolicy"),
        path.child("persistentVolumeClaimRetentionPolicy"),
    );
    for field in ["whenDeleted", "whenScaled"]
        .into_iter()
        .filter(|_| !retention.is_null())
    {
        let policy = retention.text(field);
        if !["Retain", "Delete"].contains(&policy) {
            errors.not_supported_in_order(
                &retention_path.child(field),
                policy,
                &["Retain", "Delete"],
            );
        }
    }
    for (index, claim) in spec.items("volumeClaimTemplates").iter().enumerate() {
        validate_claim(
            claim.sub("spec"),
            &path
                .child("volumeClaimTemplates")
                .index(index)
                .child("spec"),
            errors,
        );
    }
    if !spec.text("serviceName").is_empty() {
        names::required(spec, "serviceName", names::dns1123_label, path, errors);
    }
    errors.non_negative(&path.child("replicas"), spec.int("replicas"));
    errors.non_negative(&path.child("minReadySeconds"), spec.int("minReadySeconds"));
    errors.non_negative(
        &path.child("ordinals.start"),
        spec.sub("ordinals").int("start"),
    );

    let (selector, selector_path) = (spec.sub("selector"), path.child("selector"));
    if selector.is_null() {
        errors.required(&selector_path, "");
    } else {
        selectors::validate(selector, &selector_path, errors);
        if selectors::is_empty(selector) {
            errors.invalid(
                &selector_path,
                selector.clone(),
                "empty selector is invalid for statefulset",
            );
        }
    }
    let (template, template_path) = (spec.sub("template"), path.child("template"));
    if !selectors::is_parsable(selector) {
        errors.invalid(&selector_path, selector.clone(), "");
    } else {
        if !selectors::is_empty(selector) {
            template::must_match(template, selector, &template_path, errors);
        }
        template::validate(&with_claims(spec), &template_path, errors);
    }
    template::validate_lasting(template, "StatefulSet", &template_path, errors);
}

/// The template as its pods will be: with a volume for each claim, in the place of one of that
/// name.
fn with_claims(spec: &Value) -> Value {
    let mut taken = HashSet::new();
    let names = spec
        .items("volumeClaimTemplates")
        .iter()
        .map(|claim| claim.sub("metadata").text("name"));
    let volume = |name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } });
    let claimed: Vec<Value> = names
        .filter(|name| taken.insert(*name))
        .map(volume)
        .collect();
    let others = spec
        .at(&["template", "spec"])
        .items("volumes")
        .iter()
        .filter(|one| !taken.contains(one.text("name")));
    let mut template = spec.sub("template").clone();
    // The controller sets both for each pod.
    for field in ["hostname", "subdomain"] {
        template.object("spec").remove_field(field);
    }
    template.object("spec").put(
        "volumes",
        claimed
            .into_iter()
            .chain(others.cloned())
            .collect::<Value>(),
    );
    template
}

fn validate_strategy(strategy: &Value, path: &Path, errors: &mut Errors) {
    let (rolling, rolling_path) = (strategy.sub("rollingUpdate"), path.child("rollingUpdate"));
    match strategy.text("type") {
        "OnDelete" if !rolling.is_null() => {
            errors.invalid(
                &rolling_path,
                rolling.clone(),
                "only allowed for updateStrategy 'RollingUpdate'",
            );
        }
        "OnDelete" => {}
        "RollingUpdate" => {
            errors.non_negative(&rolling_path.child("partition"), rolling.int("partition"));
            let (unavailable, path) = (
                rolling.sub("maxUnavailable"),
                rolling_path.child("maxUnavailable"),
            );
            if !unavailable.is_null() {
                percent::int_or_percent(unavailable, &path, errors);
                if percent::amount(unavailable) == 0 {
                    errors.invalid(&path, unavailable.clone(), "cannot be 0");
                }
                percent::at_most_all(unavailable, &path, errors);
            }
        }
        _ => errors.invalid(
            path,
            strategy.clone(),
            "must be 'RollingUpdate' or 'OnDelete'",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn good() -> Value {
        let mut set = json!({"metadata": {"name": "db"}, "spec": {
            "serviceName": "db",
            "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": [{"name": "a", "image": "b:1"}]}},
            "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}],
        }});
        let schema = apiserver_schema::builtin()
            .kind("apps", "v1", "StatefulSet")
            .expect("a kind");
        apiserver_schema::default(&mut set, schema);
        StatefulSetStrategy.default(&mut set);
        set
    }

    #[test]
    fn a_set_rolls_in_order_by_default() {
        let set = good();
        let spec = set.sub("spec");
        assert_eq!(
            spec.sub("updateStrategy"),
            &json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 1}})
        );
        assert_eq!(
            (spec.text("podManagementPolicy"), spec.int("replicas")),
            ("OrderedReady", Some(1))
        );
        let claim = &spec.items("volumeClaimTemplates")[0];
        assert_eq!(
            (claim.text("kind"), claim.sub("status").text("phase")),
            ("PersistentVolumeClaim", "Pending")
        );
        let mut explicit = json!({"spec": {"updateStrategy": {"type": "RollingUpdate"}}});
        StatefulSetStrategy.default(&mut explicit);
        assert_eq!(
            explicit.at(&["spec", "updateStrategy"]),
            &json!({"type": "RollingUpdate"})
        );
    }

    #[test]
    fn sets_are_validated() {
        type Change = fn(&mut Value);
        let table: [(Change, &[&str]); 7] = [
            (|_| {}, &[]),
            (
                |spec| {
                    let mounts =
                        ["data", "other"].map(|name| json!({"name": name, "mountPath": name}));
                    spec["template"]["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
                },
                &["spec.template.spec.containers[0].volumeMounts[1].name: Not found: \"other\""],
            ),
            (
                |spec| spec["volumeClaimTemplates"][0]["spec"]["resources"] = json!({}),
                &["spec.volumeClaimTemplates[0].spec.resources[storage]: Required value"],
            ),
            (
                |spec| spec["podManagementPolicy"] = json!("x"),
                &[
                    "spec.podManagementPolicy: Invalid value: \"x\": must be 'OrderedReady' or 'Parallel'",
                ],
            ),
            (
                |spec| spec["selector"] = json!({"matchLabels": {"app": "other"}}),
                &[
                    "spec.template.metadata.labels: Invalid value: {\"app\":\"db\"}: `selector` does not match template `labels`",
                ],
            ),
            (
                |spec| spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] = json!("Keep"),
                &[
                    "spec.persistentVolumeClaimRetentionPolicy.whenScaled: Unsupported value: \"Keep\": supported values: \"Retain\", \"Delete\"",
                ],
            ),
            (
                |spec| spec["template"]["spec"]["restartPolicy"] = json!("Never"),
                &[
                    "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\"",
                ],
            ),
        ];
        for (change, expected) in table {
            let mut set = good();
            change(&mut set["spec"]);
            let mut errors = Errors::new();
            validate_spec(set.sub("spec"), &Path::root("spec"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert_eq!(found, expected);
        }
    }
}
