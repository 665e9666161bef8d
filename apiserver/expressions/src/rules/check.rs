//! Validates the rules of a CustomResourceDefinition: that they are not empty, that their types
//! fit, and what they can cost.

use apiserver_schema::structural::{ListType, Schema as Structural};
use apiserver_validation::fields::Fields;
use apiserver_validation::{Errors, Path};
use serde_json::Value;

use super::declare::{Declared, MAX_REQUEST_BYTES, declare};
use super::rule::{REASONS, Rule};
use super::{element, field, field_path};

const RULES: &str = "x-kubernetes-validations";
/// What one rule may cost at all its nodes, and what all rules of a schema may cost together.
const MAX_RULE_COST: u64 = 10_000_000;
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// How many of the most expensive rules are named when all are too expensive.
const NAMED: usize = 4;

/// `schema` is an `openAPIV3Schema` of which all else was found good.
pub fn check(schema: &Value, path: &Path, errors: &mut Errors) {
    let before = errors.len();
    check_texts(schema, path, errors);
    if errors.len() > before {
        return;
    }
    let structure = Structural::read(Some(schema));
    let Some(Declared {
        schema: declared, ..
    }) = declare(&structure, true)
    else {
        return;
    };
    let mut checker = Checker {
        total: 0,
        most_expensive: Vec::new(),
        errors,
    };
    let subject = Subject {
        structure: &structure,
        declared: &declared,
        is_root: true,
        count: Some(1),
        uncomparable: None,
    };
    checker.walk(schema, subject, path);
    let Checker {
        total,
        mut most_expensive,
        ..
    } = checker;
    if total > MAX_SCHEMA_COST {
        most_expensive.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
        for (_, subject) in most_expensive.iter().take(NAMED) {
            let detail = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.forbidden(&Path::root(subject), detail);
        }
        let what = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.forbidden(path, too_expensive(what, total, MAX_SCHEMA_COST));
    }
}

fn too_expensive(what: &str, cost: u64, limit: u64) -> String {
    let factor = cost as f64 / limit as f64;
    let factor = match factor {
        _ if factor > 100.0 => "more than 100x".to_owned(),
        _ if factor < 1.5 => format!("{factor:.6}x"),
        _ => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and \
         maxLength where arrays, maps, and strings are declared)"
    )
}

/// What can be said of rules without compiling them.
fn check_texts(schema: &Value, path: &Path, errors: &mut Errors) {
    for (index, rule) in schema.items(RULES).iter().enumerate() {
        let path = path.child(RULES);
        let path = path.index(index);
        let (text, message) = (rule.text("rule").trim(), rule.text("message"));
        let has_lines = |text: &str| text.contains(['\n', '\r']);
        if text.is_empty() {
            errors.required(&path.child("rule"), "rule is not specified");
        } else if !message.is_empty() && message.trim().is_empty() {
            errors.invalid(
                &path.child("message"),
                message,
                "must be non-empty if specified",
            );
        } else if has_lines(message.trim()) {
            errors.invalid(
                &path.child("message"),
                message,
                "must not contain line breaks",
            );
        } else if has_lines(text) && message.is_empty() {
            errors.required(
                &path.child("message"),
                "message must be specified if rule contains line breaks",
            );
        }
        let expression = rule.text("messageExpression");
        if !expression.is_empty() && expression.trim().is_empty() {
            errors.required(
                &path.child("messageExpression"),
                "messageExpression must be non-empty if specified",
            );
        }
        let reasons = REASONS.map(|(name, _)| name);
        if rule.present("reason") && !reasons.contains(&rule.text("reason")) {
            errors.not_supported(&path.child("reason"), rule.text("reason"), &reasons);
        }
        let (subject, field_path_at) = (rule.text("fieldPath"), path.child("fieldPath"));
        if !subject.is_empty() {
            if subject.trim().is_empty() {
                errors.invalid(&field_path_at, subject, "must be non-empty if specified");
            }
            if has_lines(subject) {
                errors.invalid(&field_path_at, subject, "must not contain line breaks");
            }
            if field_path::normalize(&Structural::read(Some(schema)), subject).is_none() {
                errors.invalid(&field_path_at, subject, "must be a valid path");
            }
        }
    }
    for name in ["items", "additionalProperties"] {
        if schema.sub(name).is_object() {
            check_texts(schema.sub(name), &path.child(name), errors);
        }
    }
    for (name, property) in schema.map("properties").into_iter().flatten() {
        check_texts(property, &path.child("properties").key(name), errors);
    }
}

#[derive(Clone, Copy)]
struct Subject<'p> {
    structure: &'p Structural,
    /// How expressions see it.
    declared: &'p keelson_cel::Schema,
    is_root: bool,
    /// How often it can be there. None: nothing limits it but the size of a request.
    count: Option<u64>,
    /// The outermost list or map around it of which no item is known to be the one that was there
    /// before.
    uncomparable: Option<&'p Path<'p>>,
}

struct Checker<'e> {
    total: u64,
    /// Costs, and the nodes of the rules.
    most_expensive: Vec<(u64, String)>,
    errors: &'e mut Errors,
}

impl Checker<'_> {
    fn walk(&mut self, schema: &Value, subject: Subject<'_>, path: &Path) {
        self.check_rules(schema, subject, path);
        let structure = subject.structure;
        let most = |name: &str| {
            schema
                .int(name)
                .map(|most| u64::try_from(most).unwrap_or(0))
        };
        let times = |most: Option<u64>| Some(subject.count?.saturating_mul(most?));
        let here = (!matches!(structure.list, ListType::Map(_))).then_some(path);
        let each = [
            (
                "items",
                structure.items.as_deref(),
                times(most("maxItems")),
                subject.uncomparable.or(here),
            ),
            (
                "additionalProperties",
                structure.values(),
                times(most("maxProperties")),
                subject.uncomparable,
            ),
        ];
        for (name, below, count, uncomparable) in each {
            let Some((below, declared)) = below.zip(element(subject.declared)) else {
                continue;
            };
            let subject = Subject {
                structure: below,
                declared: &declared,
                is_root: false,
                count,
                uncomparable,
            };
            self.walk(schema.sub(name), subject, &path.child(name));
        }
        for (name, property) in structure.properties() {
            let Some(declared) = field(subject.declared, name, property) else {
                continue;
            };
            let subject = Subject {
                structure: property,
                declared: &declared,
                is_root: false,
                ..subject
            };
            self.walk(
                schema.sub("properties").sub(name),
                subject,
                &path.child("properties").key(name),
            );
        }
    }

    fn check_rules(&mut self, schema: &Value, subject: Subject<'_>, path: &Path) {
        let rules = schema.items(RULES);
        if rules.is_empty() {
            return;
        }
        let is_whole = subject.is_root || subject.structure.is_embedded;
        let least = declare(subject.structure, is_whole).map_or(1, |declared| declared.least);
        let count = subject.count.unwrap_or(MAX_REQUEST_BYTES / (least + 1));
        let path = path.child(RULES);
        for (index, given) in rules.iter().enumerate() {
            let rule = Rule::compile(given, subject.structure, subject.declared);
            let path = path.index(index);
            let (rule_path, message_path) = (path.child("rule"), path.child("messageExpression"));
            match &rule.program {
                Some(Ok(program)) => {
                    let cost = program.estimate().max.saturating_mul(count);
                    self.observe("estimated rule cost", cost, &rule_path);
                }
                Some(Err(why)) => self.errors.invalid(&rule_path, given.clone(), why.as_str()),
                None => {}
            }
            match &rule.message_program {
                Some(Ok(program)) => {
                    self.observe(
                        "estimated messageExpression cost",
                        program.estimate().max,
                        &message_path,
                    );
                }
                Some(Err(why)) => self
                    .errors
                    .invalid(&message_path, given.clone(), why.as_str()),
                None => {}
            }
            if let Some(around) = subject.uncomparable.filter(|_| rule.uses_old) {
                let detail = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {around}"
                );
                self.errors.invalid(&rule_path, given.text("rule"), detail);
            } else if !rule.uses_old && given.present("optionalOldSelf") {
                let detail = "may not be set if oldSelf is not used in rule";
                self.errors.invalid(
                    &path.child("optionalOldSelf"),
                    given.sub("optionalOldSelf").clone(),
                    detail,
                );
            }
        }
    }

    fn observe(&mut self, what: &str, cost: u64, path: &Path) {
        if cost > MAX_RULE_COST {
            self.errors
                .forbidden(path, too_expensive(what, cost, MAX_RULE_COST));
        }
        self.total = self.total.saturating_add(cost);
        if cost >= MAX_SCHEMA_COST / 100 {
            self.most_expensive.push((cost, path.to_string()));
        }
    }
}
