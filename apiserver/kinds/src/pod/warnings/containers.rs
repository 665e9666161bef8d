//! Amounts, variables and ports of containers that are in each other's way.

use std::collections::{HashMap, HashSet};
use std::fmt;

use apiserver_validation::fields::Fields;
use apiserver_validation::{Path, quantity_of};
use serde_json::Value;

const LISTS: [&str; 2] = ["initContainers", "containers"];
/// How many earlier ports of the same number one is compared with: else the work grows with the
/// square of a request.
const MAX_COMPARED_PORTS: usize = 16;

pub fn warn(spec: &Value, path: &Path, warnings: &mut Vec<String>) {
    fractional_bytes(spec.sub("overhead"), &path.child("overhead"), warnings);
    let mut ports = Ports::default();
    for list in LISTS {
        for (index, container) in spec.items(list).iter().enumerate() {
            let list_path = path.child(list);
            let at = list_path.index(index);
            for amounts in ["limits", "requests"] {
                let given = container.sub("resources").sub(amounts);
                fractional_bytes(given, &at.child("resources").child(amounts), warnings);
            }
            hidden_variables(container, &at, warnings);
            for (position, value) in container.items("ports").iter().enumerate() {
                ports.add(
                    Port {
                        value,
                        spec: path,
                        list,
                        container: index,
                        index: position,
                    },
                    warnings,
                );
            }
        }
    }
}

/// `100m` of memory is a tenth of a byte.
fn fractional_bytes(amounts: &Value, path: &Path, warnings: &mut Vec<String>) {
    for name in ["memory", "ephemeral-storage"] {
        if let Some(amount) = quantity_of(amounts.sub(name)).filter(|amount| !amount.is_integer()) {
            warnings.push(format!(
                "{path}[{name}]: fractional byte value \"{amount}\" is invalid, must be an integer"
            ));
        }
    }
}

/// A variable that is defined twice: merging by name keeps one only.
fn hidden_variables(container: &Value, path: &Path, warnings: &mut Vec<String>) {
    let mut seen: HashSet<&str> = HashSet::new();
    for (index, variable) in container.items("env").iter().enumerate() {
        let (name, value) = (variable.text("name"), variable.text("value"));
        if seen.insert(name) {
            continue;
        }
        let itself = format!("$({name})");
        if !value.contains(&itself) || value == itself {
            let why = "which may be dropped when using apply";
            warnings.push(format!(
                "{path}.env[{index}]: hides previous definition of {name:?}, {why}"
            ));
        }
    }
}

#[derive(Clone, Copy)]
struct Port<'a> {
    value: &'a Value,
    spec: &'a Path<'a>,
    list: &'static str,
    container: usize,
    index: usize,
}

impl fmt::Display for Port<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}[{}].ports[{}]",
            self.spec, self.list, self.container, self.index
        )
    }
}

impl<'a> Port<'a> {
    fn on_host(&self) -> (&'a str, i64) {
        (
            self.value.text("hostIP"),
            self.value.int("hostPort").unwrap_or(0),
        )
    }

    /// How it stands to another of the same number and protocol.
    fn clash(&self, other: &Port<'a>) -> Option<&'static str> {
        match (self.on_host(), other.on_host()) {
            (one, other) if one == other => Some("duplicate"),
            ((_, 0), _) | (_, (_, 0)) => Some("overlapping"),
            (("", one), (_, other)) | ((_, one), ("", other)) if one == other => {
                Some("dangerously ambiguous")
            }
            _ => None,
        }
    }
}

/// The ports so far, of all containers: they share one network.
#[derive(Default)]
struct Ports<'a> {
    by_number: HashMap<(i64, &'a str), Vec<Port<'a>>>,
    by_name: HashMap<&'a str, Port<'a>>,
}

impl<'a> Ports<'a> {
    fn add(&mut self, port: Port<'a>, warnings: &mut Vec<String>) {
        let (name, protocol) = (port.value.text("name"), port.value.text("protocol"));
        let number = port.value.int("containerPort").unwrap_or(0);
        if let (address, 0) = port.on_host()
            && !address.is_empty()
        {
            let whole = format!(
                "{{Name:{name} HostPort:0 ContainerPort:{number} Protocol:{protocol} HostIP:{address}}}"
            );
            warnings.push(format!("{port}: hostIP set without hostPort: {whole}"));
        }
        let rivals = self.by_number.entry((number, protocol)).or_default();
        for rival in rivals.iter() {
            warnings.extend(
                port.clash(rival)
                    .map(|how| format!("{port}: {how} port definition with {rival}")),
            );
        }
        if rivals.len() < MAX_COMPARED_PORTS {
            rivals.push(port);
        }
        if let Some(first) = self.by_name.get(name) {
            let effect = "services and probes that select ports by name will use";
            warnings.push(format!(
                "{port}: duplicate port name {name:?} with {first}, {effect} {first}"
            ));
        } else if !name.is_empty() {
            self.by_name.insert(name, port);
        }
    }
}
