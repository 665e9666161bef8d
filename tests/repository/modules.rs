//! No two modules of a crate need each other.
//!
//! Siblings are compared at every level, each with all that is below it. A module may use its
//! parent. Tests do not count.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::{top, tracked_files};

type Module = Vec<String>;

#[derive(Default)]
struct Crate {
    modules: BTreeSet<Module>,
    /// Each path that begins with `crate` or `super`, from the root, with the module in which it is
    /// written.
    paths: BTreeSet<(Module, Module)>,
}

fn is_group(token: &TokenTree, delimiter: Delimiter) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == delimiter)
}

fn is_sign(token: &TokenTree, sign: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == sign)
}

impl Crate {
    fn read_file(&mut self, source: &Path, module: &Module, file: &Path) {
        let text = std::fs::read_to_string(file).expect("a source is UTF-8");
        self.modules.insert(module.clone());
        self.read(source, module, text.parse().expect("a source is Rust"));
    }

    fn read(&mut self, source: &Path, module: &Module, tokens: TokenStream) {
        let tokens = Vec::from_iter(tokens);
        let mut rest = &tokens[..];
        while let [first, after @ ..] = rest {
            rest = after;
            match (first, after) {
                (TokenTree::Group(group), _)
                    if is_group(first, Delimiter::Bracket)
                        && group.to_string() == "[cfg (test)]" =>
                {
                    let end = after
                        .iter()
                        .position(|it| is_sign(it, ';') || is_group(it, Delimiter::Brace));
                    rest = &after[end.map_or(after.len(), |end| end + 1)..];
                }
                (TokenTree::Group(group), _) => self.read(source, module, group.stream()),
                (TokenTree::Ident(word), [name, body, later @ ..]) if word == "mod" => {
                    let child = [&module[..], &[name.to_string()]].concat();
                    let folder = source.join(child.join("/"));
                    let file = [folder.with_extension("rs"), folder.join("mod.rs")]
                        .into_iter()
                        .find(|it| it.exists());
                    match (body, file) {
                        (TokenTree::Group(inline), _) => self.read(source, &child, inline.stream()),
                        (_, Some(file)) => self.read_file(source, &child, &file),
                        _ => {}
                    }
                    rest = later;
                }
                (TokenTree::Ident(word), _) if word == "crate" => {
                    rest = self.follow(module, Vec::new(), after)
                }
                (TokenTree::Ident(word), _) if word == "super" => {
                    rest = self.follow(
                        module,
                        module[..module.len().saturating_sub(1)].to_vec(),
                        after,
                    );
                }
                _ => {}
            }
        }
    }

    /// Notes the path that goes on with these tokens, or all of a tree of them, and returns what
    /// follows it.
    fn follow<'a>(
        &mut self,
        module: &Module,
        mut path: Module,
        mut rest: &'a [TokenTree],
    ) -> &'a [TokenTree] {
        while let [one, other, next, after @ ..] = rest
            && is_sign(one, ':')
            && is_sign(other, ':')
        {
            match next {
                TokenTree::Ident(name) if name == "super" => drop(path.pop()),
                TokenTree::Group(tree) => {
                    for branch in Vec::from_iter(tree.stream()).split(|it| is_sign(it, ',')) {
                        self.follow(module, path.clone(), &[&rest[..2], branch].concat());
                    }
                }
                name => path.push(name.to_string()),
            }
            rest = after;
        }
        self.paths.insert((module.clone(), path));
        rest
    }

    /// Each group of siblings that need each other.
    fn cycles(&self) -> BTreeSet<String> {
        let mut needs: BTreeMap<&[String], BTreeSet<&[String]>> = BTreeMap::new();
        for (module, path) in &self.paths {
            let apart = module
                .iter()
                .zip(path)
                .position(|(one, other)| one != other);
            if let Some(level) = apart.filter(|level| self.modules.contains(&path[..=*level])) {
                needs
                    .entry(&module[..=level])
                    .or_default()
                    .insert(&path[..=level]);
            }
        }
        // Warshall's algorithm.
        for through in Vec::from_iter(needs.keys().copied()) {
            let further = needs[through].clone();
            needs
                .values_mut()
                .filter(|all| all.contains(through))
                .for_each(|all| all.extend(&further));
        }
        let group = |module: &&[String]| {
            let mutual = needs[module]
                .iter()
                .filter(|other| needs.get(*other).is_some_and(|all| all.contains(module)));
            Vec::from_iter(mutual.map(|other| other.join("::"))).join(", ")
        };
        needs
            .keys()
            .map(group)
            .filter(|group| !group.is_empty())
            .collect()
    }
}

#[test]
fn no_modules_need_each_other() {
    let mut found = Vec::new();
    for root in tracked_files()
        .iter()
        .filter(|file| file.ends_with("/src/lib.rs") || file.ends_with("/src/main.rs"))
    {
        let (mut tree, file) = (Crate::default(), top().join(root));
        tree.read_file(file.parent().expect("it is in src"), &Vec::new(), &file);
        found.extend(
            tree.cycles()
                .into_iter()
                .map(|group| format!("{root}: {group}")),
        );
    }
    assert_eq!(
        found, [""; 0],
        "move what these modules share into one that needs none of them"
    );
}
