//! The public items of our crates, from rustdoc's JSON. Pure.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::{Value, json};

/// Of rustdoc's JSON, which has no stable form.
pub const FORMAT: u64 = 57;

/// What a program may rely on. An item is compatible with an earlier one if it has all of that one's properties.
pub struct Item {
    /// A digest of its signature, one of its fields or variants if a literal or a `match` can name them all, and its traits.
    /// Also each dependency that it exposes, such as `tokio@1`, and a digest of the full paths of its foreign types.
    pub properties: BTreeSet<String>,
    pub is_hidden: bool,
    /// It, or the item of which it is a member, has type parameters. A trait has `Self`.
    pub is_generic: bool,
}

/// By their kinds and paths, such as `struct raftstore::Options`.
pub type Items = BTreeMap<String, Item>;

/// An item in the JSON of the crate that defines it.
#[derive(Clone, Copy)]
struct Node<'a> {
    json: &'a Value,
    item: &'a Value,
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

impl<'a> Node<'a> {
    fn with_id(self, id: &Value) -> Option<Node<'a>> {
        Some(Node { item: self.json["index"].get(id.to_string())?, ..self })
    }

    fn all(self, ids: &Value) -> Vec<Node<'a>> {
        list(ids).iter().filter_map(|id| self.with_id(id)).collect()
    }

    fn name(self) -> &'a str {
        self.item["name"].as_str().unwrap_or_default()
    }

    fn kind(self) -> &'a str {
        self.item["inner"].as_object().and_then(|inner| inner.keys().next()).map_or("", String::as_str)
    }

    fn inner(self) -> &'a Value {
        &self.item["inner"][self.kind()]
    }

    fn has(self, attribute: &str) -> bool {
        self.item["attrs"].to_string().contains(attribute)
    }

    fn is_generic(self) -> bool {
        self.kind() == "trait"
            || list(&self.inner()["generics"]["params"]).iter().any(|it| it["kind"]["lifetime"].is_null())
    }

    /// Returns the dependency that defines the item with this ID, such as `tokio@1`.
    fn dependency(self, id: &Value) -> Option<&'a str> {
        let crate_id = &self.json["paths"][id.to_string()]["crate_id"];
        self.json["external_crates"][crate_id.to_string()]["dependency"].as_str()
    }

    /// Returns the path of an item that is not ours. Rust moves its own between crates and private modules, so `io` stands for all of
    /// `std::io::error::Error`.
    fn foreign_path(self, id: &Value) -> Option<&'a Value> {
        let path = &self.json["paths"][id.to_string()]["path"];
        let is_rusts = ["std", "core", "alloc"].iter().any(|name| path[0] == *name);
        if is_rusts { Some(&path[1]) } else { self.dependency(id).map(|_| path) }
    }

    /// Where the item with this ID is defined, which is the same in the JSON of every crate.
    fn definition(self, id: &Value) -> String {
        let summary = &self.json["paths"][id.to_string()];
        format!("{} {}", summary["kind"], summary["path"])
    }
}

struct Walk<'a> {
    defined: HashMap<String, Node<'a>>,
    /// Each path that leads to an item, and whether it is hidden.
    found: Vec<(String, Node<'a>, bool)>,
    /// Modules can export each other.
    within: Vec<&'a Value>,
}

impl<'a> Walk<'a> {
    fn item(&mut self, path: String, node: Node<'a>, is_hidden: bool) {
        let is_hidden = is_hidden || node.has("doc(hidden)");
        if node.kind() == "module" {
            self.contents(&path, node, is_hidden);
        }
        self.found.push((path, node, is_hidden));
    }

    fn contents(&mut self, path: &str, node: Node<'a>, is_hidden: bool) {
        if self.within.iter().any(|outer| std::ptr::eq(*outer, node.item)) {
            return;
        }
        self.within.push(node.item);
        for child in node.all(&node.inner()["items"]) {
            let (used, is_hidden) = (child.inner(), is_hidden || child.has("doc(hidden)"));
            if child.kind() != "use" {
                if child.item["visibility"] == "public" && used["is_stripped"] != true {
                    self.item(format!("{path}::{}", child.name()), child, is_hidden);
                }
                continue;
            }
            let name = format!("{path}::{}", used["name"].as_str().unwrap_or_default());
            match child.with_id(&used["id"]).or_else(|| self.defined.get(&child.definition(&used["id"])).copied()) {
                Some(target) if used["is_glob"] == true => self.contents(path, target, is_hidden),
                Some(target) => self.item(name, target, is_hidden),
                // It is of a dependency.
                None => self.found.push((name, child, is_hidden)),
            }
        }
        self.within.pop();
    }
}

/// The name by which each of our items stands in signatures, by its definition. So a type may move, or get another name.
struct Names(HashMap<String, String>);

impl Names {
    /// Without what a caller does not see: IDs, the names of parameters, and the values of constants.
    fn signature(&self, node: Node<'_>, value: &Value) -> Value {
        match value {
            Value::Array(all) => all.iter().map(|one| self.signature(node, one)).collect(),
            Value::Object(_) if value["id"].is_number() => {
                let summary = &node.json["paths"][value["id"].to_string()];
                // No program can write the name of a type of ours that no path leads to.
                let of_dependency = || list(&summary["path"]).last().filter(|_| summary["crate_id"] != 0).cloned();
                let name = self.0.get(&node.definition(&value["id"])).map(|name| json!(name)).or_else(of_dependency);
                json!([name, self.signature(node, &value["args"])])
            }
            Value::Object(all) => {
                let unseen = ["impls", "implementations", "items", "kind", "variants", "const", "expr", "value"];
                let seen = all.iter().filter(|(key, _)| !unseen.contains(&key.as_str()) && !key.starts_with("has_"));
                let part = |key: &str, part: &Value| match key {
                    "inputs" => list(part).iter().map(|it| self.signature(node, it.get(1).unwrap_or(it))).collect(),
                    _ => self.signature(node, part),
                };
                json!(BTreeMap::from_iter(seen.map(|(key, value)| (key, part(key, value)))))
            }
            // The name of such a parameter repeats its bounds, as they are written.
            Value::String(name) if name.starts_with("impl ") => Value::Null,
            other => other.clone(),
        }
    }

    fn properties(&self, node: Node<'_>) -> BTreeSet<String> {
        let (inner, parts) = (node.inner(), parts(node));
        let names = |all: &[Node<'_>]| json!(BTreeSet::from_iter(all.iter().map(|part| part.name())));
        let is_required = |it: &&Node<'_>| match it.kind() {
            "function" => it.inner()["has_body"] == false,
            "assoc_const" => it.inner()["value"].is_null(),
            _ => true,
        };
        let signature = match node.kind() {
            "module" | "macro" => return BTreeSet::new(),
            "variant" => parts.iter().map(|it| (it.name(), self.signature(node, it.inner()))).collect(),
            "trait" => {
                let required = Vec::from_iter(parts.iter().filter(is_required).copied());
                json!([self.signature(node, inner), names(&required)])
            }
            _ => self.signature(node, inner),
        };
        let mut all = foreign_properties(node);
        all.insert(digest(&signature));
        let has_private_fields = inner["kind"]["plain"]["has_stripped_fields"] == true
            || list(&inner["kind"]["tuple"]).contains(&Value::Null);
        if matches!(node.kind(), "struct" | "enum") && !has_private_fields && !node.has("non_exhaustive") {
            all.insert(format!("exhaustive={}", digest(&names(&parts))));
        }
        for implementation in node.all(&inner["impls"]).into_iter().map(Node::inner) {
            let ours = self.0.get(&node.definition(&implementation["trait"]["id"])).map(String::as_str);
            let name = ours.or(implementation["trait"]["path"].as_str()).and_then(|path| path.rsplit("::").next());
            let is_automatic = implementation["is_synthetic"] == true || name == Some("StructuralPartialEq");
            let counts = implementation["blanket_impl"].is_null() && implementation["is_negative"] == false;
            all.extend(node.dependency(&implementation["trait"]["id"]).filter(|_| counts).map(str::to_owned));
            all.extend(
                name.filter(|name| counts && (!is_automatic || ["Send", "Sync"].contains(name))).map(str::to_owned),
            );
        }
        all
    }
}

/// Returns the properties that tell apart foreign types of one name: those of other modules, crates or versions.
fn foreign_properties(node: Node<'_>) -> BTreeSet<String> {
    let mut unvisited = vec![node.inner()];
    if node.kind() == "variant" {
        unvisited.extend(parts(node).into_iter().map(Node::inner));
    }
    let (mut properties, mut paths) = (BTreeSet::new(), Vec::new());
    while let Some(value) = unvisited.pop() {
        unvisited.extend(list(value));
        unvisited.extend(value.as_object().into_iter().flat_map(|fields| fields.values()));
        if value["id"].is_number() {
            properties.extend(node.dependency(&value["id"]).map(str::to_owned));
            paths.extend(node.foreign_path(&value["id"]));
        }
    }
    if !paths.is_empty() {
        properties.insert(format!("paths={}", digest(&json!(paths))));
    }
    properties
}

/// Its fields, its variants, or a trait's items.
fn parts(node: Node<'_>) -> Vec<Node<'_>> {
    let (inner, kind) = (node.inner(), &node.inner()["kind"]);
    let lists =
        [&kind["plain"]["fields"], &kind["struct"]["fields"], &kind["tuple"], &inner["variants"], &inner["items"]];
    lists.into_iter().filter(|_| node.kind() != "module").flat_map(|ids| node.all(ids)).collect()
}

/// 32 bits of FNV-1a, which stays the same in every release of Rust.
fn digest(value: &Value) -> String {
    let hash = value
        .to_string()
        .bytes()
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{hash:08x}")
}

/// Returns the definition of each `T` of an `impl From<T>` or `impl From<&T>`. rustdoc lists such an implementation with `T` only
/// if both are in one crate.
fn converted_types(json: &Value) -> impl Iterator<Item = String> {
    let items = json["index"].as_object().into_iter().flatten().map(move |(_, item)| Node { json, item });
    items.filter(|node| node.inner()["trait"]["path"] == "From").map(|node| {
        let source = &node.inner()["trait"]["args"]["angle_bracketed"]["args"][0]["type"];
        node.definition(&source.pointer("/borrowed_ref/type").unwrap_or(source)["resolved_path"]["id"])
    })
}

/// An item with several paths has its members and its name in signatures under the first of them in `listed`.
pub fn of(crates: &[Value], listed: &[&str]) -> Items {
    let roots = crates.iter().filter_map(|json| Node { json, item: json }.with_id(&json["root"]));
    let mut walk = Walk { defined: HashMap::new(), found: Vec::new(), within: Vec::new() };
    for json in crates {
        let nodes = json["index"].as_object().into_iter().flatten().map(|(_, item)| Node { json, item });
        let with_paths = nodes.filter(|node| json["paths"][node.item["id"].to_string()].is_object());
        walk.defined.extend(with_paths.map(|node| (node.definition(&node.item["id"]), node)));
    }
    roots.for_each(|root| walk.item(root.name().to_owned(), root, false));

    let key = |path: &str, node: Node<'_>| format!("{} {path}", node.kind());
    let positions: HashMap<&str, usize> = listed.iter().copied().zip(0..).collect();
    walk.found.sort_by_cached_key(|(path, node, is_hidden)| {
        (positions.get(&*key(path, *node)).copied().unwrap_or(usize::MAX), *is_hidden, path.clone())
    });
    let mut names = Names(HashMap::new());
    for (path, node, _) in walk.found.iter().filter(|(_, node, _)| node.kind() != "use") {
        names.0.entry(node.definition(&node.item["id"])).or_insert_with(|| path.clone());
    }

    let converted = BTreeSet::from_iter(crates.iter().flat_map(converted_types));
    let mut items = Items::new();
    for (path, node, is_hidden) in walk.found {
        let is_first = names.0.get(&node.definition(&node.item["id"])) == Some(&path);
        let mut properties = match node.kind() {
            "use" => foreign_properties(node),
            _ if is_first => names.properties(node),
            _ => BTreeSet::new(),
        };
        if is_first
            && matches!(node.kind(), "struct" | "enum")
            && converted.contains(&node.definition(&node.item["id"]))
        {
            properties.insert("From".to_owned());
        }
        items.entry(key(&path, node)).or_insert(Item { properties, is_hidden, is_generic: node.is_generic() });
        let inherent = node.all(&node.inner()["impls"]).into_iter().filter(|it| it.inner()["trait"].is_null());
        let methods = inherent.flat_map(|it| it.all(&it.inner()["items"]));
        for member in parts(node).into_iter().chain(methods).filter(|_| is_first) {
            let (is_hidden, is_generic) =
                (is_hidden || member.has("doc(hidden)"), node.is_generic() || member.is_generic());
            let item = Item { properties: names.properties(member), is_hidden, is_generic };
            items.insert(key(&format!("{path}::{}", member.name()), member), item);
        }
    }
    items
}

/// A line for each, in the order of the paths.
pub fn listing<'a>(items: impl Iterator<Item = (&'a String, &'a Item)>) -> String {
    let mut items = Vec::from_iter(items);
    items.sort_by_key(|(key, _)| key.split_once(' ').map(|(kind, path)| (path, kind)));
    let line =
        |(key, item): (&String, &Item)| Vec::from_iter([key].into_iter().chain(&item.properties).cloned()).join(" ");
    items.into_iter().map(|entry| line(entry) + "\n").collect()
}

#[test]
fn a_foreign_type_of_the_same_name_is_another_type() {
    let properties = |dependency: &str, path: [&str; 3]| {
        let json = json!({
            "paths": {"7": {"crate_id": 3, "path": path}},
            "external_crates": {"3": {"dependency": dependency}},
        });
        let item = json!({"inner": {"struct_field": {"resolved_path": {"id": 7}}}});
        Names(HashMap::new()).properties(Node { json: &json, item: &item })
    };
    let released = properties("api@0.29", ["api", "core", "Event"]);
    assert!(!released.is_subset(&properties("api@0.30", ["api", "core", "Event"])));
    assert!(!released.is_subset(&properties("api@0.29", ["api", "events", "Event"])));
}
