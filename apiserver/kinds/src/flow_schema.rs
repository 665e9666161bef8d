//! FlowSchema (flowcontrol.apiserver.k8s.io/v1): which requests belong to a priority level.

use apiserver_registry::defaults::flow_control as defaults;
use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::conditions::condition;
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::lists::ANY;
use apiserver_validation::{Errors, Path, lists, names};
use keelson_objects::field::FieldError;
use serde_json::Value;

const VERBS: &[&str] = &[
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
];
/// The kinds of subjects, each with the field that names one.
const SUBJECTS: [(&str, &str); 3] = [
    ("ServiceAccount", "serviceAccount"),
    ("User", "user"),
    ("Group", "group"),
];

pub fn kind() -> Kind {
    let method = |schema: &Value, _| {
        cells::or_none(schema.at(&["spec", "distinguisherMethod"]).text("type"))
    };
    let dangles = |schema: &Value, _| {
        condition(schema, "Dangling")
            .map_or("?", |condition| condition.text("status"))
            .into()
    };
    Kind::new(
        "flowcontrol.apiserver.k8s.io",
        "v1",
        "FlowSchema",
        "flowschemas",
    )
    .cluster_scoped()
    .with_generation()
    .columns(vec![
        Column::new(
            "PriorityLevel",
            "string",
            "The level of its requests.",
            Cell::Path(&["spec", "priorityLevelConfiguration", "name"]),
        ),
        Column::new(
            "MatchingPrecedence",
            "string",
            "The lowest wins.",
            Cell::Path(&["spec", "matchingPrecedence"]),
        ),
        Column::new(
            "DistinguisherMethod",
            "string",
            "What tells flows apart.",
            Cell::Read(method),
        ),
        cells::age_column(),
        Column::new(
            "MissingPL",
            "string",
            "Whether its level is missing.",
            Cell::Read(dangles),
        ),
    ])
    .subresource(Subresource::status())
    .strategy(SchemaStrategy)
}

struct SchemaStrategy;

impl Strategy for SchemaStrategy {
    fn default(&self, schema: &mut Value) {
        if schema.sub("spec").int("matchingPrecedence").unwrap_or(0) == 0 {
            schema.object("spec").put("matchingPrecedence", 1000);
        }
    }

    fn prepare_for_create(&self, _context: &Context<'_>, schema: &mut Value) {
        schema.object("status");
    }

    fn validate(&self, _context: &Context<'_>, schema: &Value) -> Vec<FieldError> {
        let (spec, path, mut errors) = (schema.sub("spec"), Path::root("spec"), Errors::new());
        let (precedence, at) = (
            spec.int("matchingPrecedence").unwrap_or(0),
            path.child("matchingPrecedence"),
        );
        match precedence {
            ..=0 => errors.invalid(&at, precedence, "must be a positive value"),
            1 if schema.sub("metadata").text("name") != "exempt" => {
                errors.invalid(
                    &at,
                    precedence,
                    "only the schema named 'exempt' may have matchingPrecedence 1",
                );
            }
            10_001.. => errors.invalid(&at, precedence, "must not be greater than 10000"),
            _ => {}
        }
        if let Some(method) = spec.get("distinguisherMethod") {
            errors.one_of(
                &path.child("distinguisherMethod.type"),
                method.text("type"),
                &["ByNamespace", "ByUser"],
            );
        }
        let at = path.child("priorityLevelConfiguration.name");
        match spec.sub("priorityLevelConfiguration").text("name") {
            "" => errors.required(&at, "must reference a priority level"),
            level => errors.messages(&at, level, names::dns1123_subdomain(level)),
        }
        lists::each(spec, "rules", ANY, &path, &mut errors, &rule);
        fixed_spec(schema, &defaults::SCHEMAS, &mut errors);
        errors.into_vec()
    }

    fn validate_status_update(
        &self,
        _context: &Context<'_>,
        schema: &Value,
        _old: &Value,
    ) -> Vec<FieldError> {
        Errors::of(|errors| {
            lists::keyed(
                schema.sub("status"),
                "conditions",
                "type",
                &Path::root("status"),
                errors,
            )
        })
    }
}

/// The mandatory objects of API Priority and Fairness cannot be changed.
pub(super) fn fixed_spec(object: &Value, defaults: &[Value], errors: &mut Errors) {
    let (name, spec) = (object.sub("metadata").text("name"), object.sub("spec"));
    if defaults::fixed_spec(defaults, name).is_some_and(|fixed| !same(fixed, spec)) {
        errors.invalid(
            &Path::root("spec"),
            spec.clone(),
            format!("spec of '{name}' must equal the fixed value"),
        );
    }
}

fn rule(rule: &Value, path: &Path, errors: &mut Errors) {
    if rule.items("subjects").is_empty() {
        errors.required(
            &path.child("subjects"),
            "subjects must contain at least one value",
        );
    }
    lists::each(rule, "subjects", ANY, path, errors, &subject);
    if rule.items("resourceRules").is_empty() && rule.items("nonResourceRules").is_empty() {
        errors.required(
            path,
            "at least one of resourceRules and nonResourceRules has to be non-empty",
        );
    }
    lists::each(rule, "resourceRules", ANY, path, errors, &resource_rule);
    lists::each(rule, "nonResourceRules", ANY, path, errors, &path_rule);
}

fn subject(subject: &Value, path: &Path, errors: &mut Errors) {
    let (named, kinds) = (subject.text("kind"), SUBJECTS.map(|(kind, _)| kind));
    if !kinds.contains(&named) {
        return errors.not_supported(&path.child("kind"), named, &kinds);
    }
    for (kind, field) in SUBJECTS {
        let path = path.child(field);
        match (kind == named, subject.get(field)) {
            (true, None) => errors.required(
                &path,
                format!("{field} is required when subject kind is '{kind}'"),
            ),
            (false, Some(_)) => errors.forbidden(
                &path,
                format!("{field} is forbidden when subject kind is not '{kind}'"),
            ),
            (true, Some(who)) if who.text("name").is_empty() => {
                errors.required(&path.child("name"), "")
            }
            _ => {}
        }
    }
    if subject
        .get("serviceAccount")
        .is_some_and(|account| account.text("namespace").is_empty())
    {
        errors.required(
            &path.child("serviceAccount.namespace"),
            "must specify namespace for service account",
        );
    }
}

fn resource_rule(rule: &Value, path: &Path, errors: &mut Errors) {
    verbs(rule, path, errors);
    choice(
        rule,
        "apiGroups",
        "api groups",
        "resource rules must supply at least one api group",
        path,
        errors,
    );
    choice(
        rule,
        "resources",
        "resources",
        "resource rules must supply at least one resource",
        path,
        errors,
    );
    if rule.flag("clusterScope") != Some(true) || !rule.items("namespaces").is_empty() {
        let if_none =
            "resource rules that are not cluster scoped must supply at least one namespace";
        choice(rule, "namespaces", "namespaces", if_none, path, errors);
    }
}

fn path_rule(rule: &Value, path: &Path, errors: &mut Errors) {
    verbs(rule, path, errors);
    choice(
        rule,
        "nonResourceURLs",
        "non-resource URLs",
        "nonResourceURLs must contain at least one value",
        path,
        errors,
    );
    for (index, url) in rule
        .strings("nonResourceURLs")
        .enumerate()
        .filter(|(_, url)| *url != "*")
    {
        let faults = [
            (!url.starts_with('/'), "must start with slash"),
            (url.contains(' '), "must not contain white-space"),
            (url.contains("//"), "must not contain double slash"),
            (
                url.strip_suffix("/*").unwrap_or(url).contains('*'),
                "wildcard can only do suffix matching",
            ),
        ];
        if let Some((_, why)) = faults.into_iter().find(|(is_so, _)| *is_so) {
            errors.invalid(&path.child("nonResourceURLs").index(index), url, why);
        }
    }
}

fn verbs(rule: &Value, path: &Path, errors: &mut Errors) {
    choice(
        rule,
        "verbs",
        "verbs",
        "verbs must contain at least one value",
        path,
        errors,
    );
    if rule.strings("verbs").all(|verb| verb != "*")
        && rule.strings("verbs").any(|verb| !VERBS.contains(&verb))
    {
        errors.not_supported(&path.child("verbs"), rule.sub("verbs").clone(), VERBS);
    }
}

/// Some names of `what`, or a star alone.
fn choice(rule: &Value, field: &str, what: &str, if_none: &str, path: &Path, errors: &mut Errors) {
    match rule.items(field) {
        [] => errors.required(&path.child(field), if_none),
        all @ [_, _, ..] if all.iter().any(|name| name == "*") => {
            errors.invalid(
                &path.child(field),
                all,
                format!("if '*' is present, must not specify other {what}"),
            );
        }
        _ => {}
    }
}
