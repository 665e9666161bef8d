//! Validation and defaulting name fields by strings, and a name that no field has would read as
//! "absent" for ever. So the names in their source are checked against the schema: the kind must
//! have a field of that name, and of the type that it is read as.
//!
//! Typed objects would need no such check, but would have to be converted at each patch, webhook
//! and apply.

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};

use apiserver_schema::{SchemaRef, Shape, builtin};
use regex::Regex;

/// Keys of maps, and the members of JSON that is no built-in type.
const NOT_FIELDS: &[&str] = &["storage", "username", "password", "plugins"];
/// Files of one kind that read other kinds too.
const SHARED: &[&str] = &[
    "pod/legacy_volumes.rs",
    "pod/template.rs",
    "component_status.rs",
    "service/addresses.rs",
];

/// The shapes that fields of each name have.
#[derive(Default)]
struct Fields {
    shapes: HashMap<&'static str, HashSet<Shape>>,
    types: HashSet<&'static str>,
}

impl Fields {
    fn below(roots: impl Iterator<Item = SchemaRef<'static>>) -> Fields {
        let (mut fields, mut pending) = (Fields::default(), Vec::from_iter(roots));
        while let Some(schema) = pending.pop() {
            pending.extend(schema.items().or(schema.additional_properties()));
            if schema
                .type_name()
                .is_some_and(|name| fields.types.insert(name))
            {
                for (name, property) in schema.properties() {
                    fields
                        .shapes
                        .entry(name)
                        .or_default()
                        .insert(property.shape());
                    pending.push(property);
                }
            }
        }
        fields
    }

    fn allow(&self, method: &str, name: &str) -> bool {
        let fits = |shape: &Shape| match method {
            "int" => matches!(
                shape,
                Shape::Integer32 | Shape::Integer64 | Shape::IntOrString
            ),
            "flag" => matches!(shape, Shape::Boolean | Shape::PropsOrBool),
            "items" | "items_mut" | "strings" => matches!(shape, Shape::List | Shape::PropsOrArray),
            "map" | "entries" | "object" => matches!(shape, Shape::Object | Shape::Map),
            "text" => !matches!(
                shape,
                Shape::Object
                    | Shape::Map
                    | Shape::List
                    | Shape::Boolean
                    | Shape::Integer32
                    | Shape::Integer64
            ),
            _ => true,
        };
        NOT_FIELDS.contains(&name)
            || self
                .shapes
                .get(name)
                .is_some_and(|shapes| shapes.iter().any(fits))
    }
}

fn sources(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory)
        .expect("a folder of sources")
        .flatten()
        .map(|entry| entry.path());
    entries
        .flat_map(|path| {
            if path.is_dir() {
                sources(&path)
            } else {
                vec![path]
            }
        })
        .filter(|path| !path.ends_with("tests.rs"))
        .collect()
}

fn without_tests(file: &Path) -> String {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default()
        .to_owned()
}

/// Each name with the method that it is given to: directly, in a path, or through the variable of a
/// loop.
fn uses(source: &str) -> Vec<(&str, &str)> {
    const METHODS: &str = "sub|text|int|flag|items|items_mut|map|present|entries|strings|object|put|put_if_absent|remove_field";
    static PATTERNS: std::sync::LazyLock<[Regex; 4]> = std::sync::LazyLock::new(|| {
        let direct = format!(r#"\.({METHODS})\(\s*"([a-z][A-Za-z0-9]*)""#);
        let listed = r"(?:\.at\(\s*&|need\([^\[;{]*&|for (?:field|list) in )\[([^\](]*)\]";
        let required = r#"(?:required|one_of_if_present|each|keyed|texts)\(\s*[a-z_]+,\s*"([a-z][A-Za-z0-9]*)""#;
        [
            direct.as_str(),
            listed,
            required,
            r#""([a-z][A-Za-z0-9]*)""#,
        ]
        .map(|pattern| Regex::new(pattern).expect("a pattern"))
    });
    let [direct, listed, required, quoted] = &*PATTERNS;
    let first = |pattern: &Regex, text| {
        Vec::from_iter(
            pattern
                .captures_iter(text)
                .map(|found| found.extract::<1>().1[0]),
        )
    };
    let mut all = Vec::from_iter(
        direct
            .captures_iter(source)
            .map(|found| found.extract::<2>().1)
            .map(|[method, name]| (method, name)),
    );
    let names = first(listed, source)
        .into_iter()
        .flat_map(|list| first(quoted, list))
        .chain(first(required, source));
    all.extend(names.map(|name| ("sub", name)));
    all
}

#[test]
fn every_field_that_a_rule_names_is_in_the_schema() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let declared =
        Regex::new(r#"Kind::new\(\s*"([^"]*)",\s*"(\w+)",\s*"(\w+)""#).expect("a pattern");
    let of_all_kinds = Fields::below(builtin().kinds());
    let (mut checked, mut unknown) = (0, Vec::new());
    for file in [
        "kinds/src",
        "validation/src",
        "admission/src",
        "handlers/src/subresources",
    ]
    .iter()
    .flat_map(|folder| sources(&root.join(folder)))
    {
        let source = without_tests(&file);
        // A kind's own file, or a file in its folder. Other files serve several kinds.
        let home = source.clone() + &without_tests(&file.with_file_name("mod.rs"));
        let kinds = declared
            .captures_iter(&home)
            .filter_map(|kind| builtin().kind(&kind[1], &kind[2], &kind[3]));
        let pod = builtin()
            .kind("", "v1", "Pod")
            .filter(|_| file.starts_with(root.join("validation/src/pods")));
        let kinds = kinds.chain(pod);
        let own = Some(Fields::below(kinds))
            .filter(|own| !own.types.is_empty() && !home.contains(".translation("));
        let own = own.filter(|_| !SHARED.iter().any(|shared| file.ends_with(shared)));
        for (method, name) in uses(&source) {
            checked += 1;
            if !own.as_ref().unwrap_or(&of_all_kinds).allow(method, name) {
                unknown.push(format!("{}: {method}({name:?})", file.display()));
            }
        }
    }
    assert!(checked > 2000, "only {checked} names were found");
    assert!(
        unknown.is_empty(),
        "no such fields; a key of a map belongs in NOT_FIELDS:\n{}",
        unknown.join("\n")
    );
}

#[test]
fn a_misspelled_name_and_a_wrong_type_are_noticed() {
    let pod = Fields::below(builtin().kind("", "v1", "Pod").into_iter());
    let source = r#"spec.flag("hostNetwrk"); spec.text("priority"); pod.at(&["spec", "replicas"]); spec.items("volumes")"#;
    let wrong = Vec::from_iter(
        uses(source)
            .into_iter()
            .filter(|(method, name)| !pod.allow(method, name))
            .map(|(_, name)| name),
    );
    assert_eq!(wrong, ["hostNetwrk", "priority", "replicas"]);
}
