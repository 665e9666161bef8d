//! The hosts and domains that an administrator has reserved: the ConfigMap
//! `kube-system/reserved-hosts`, with one key for each namespace. The controller reads it, and
//! publishes it to the gateways beside its state.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub const CONFIG_MAP: &str = "reserved-hosts";
/// The key of the reservations in the Secret that holds the controller's state.
pub const KEY: &str = "reserved-hosts.json";
/// As JSON. They share that Secret's megabyte.
const MAX_JSON_BYTES: usize = 256 << 10;
/// What an entry takes beside its host and its namespace.
const ENTRY_BYTES: usize = 6;
const MAX_HOST_LENGTH: usize = 253;

/// A name or a wildcard in the one spelling that DNS and certificates compare.
pub fn is_host(host: &str) -> bool {
    let is_allowed = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_')
    };
    let mut labels = host.strip_prefix("*.").unwrap_or(host).split('.');
    host.len() <= MAX_HOST_LENGTH
        && labels.all(|label| !label.is_empty() && label.bytes().all(is_allowed))
}

/// The namespace of each host, and of each domain as `*.example`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservations(BTreeMap<String, Arc<str>>);

impl Reservations {
    /// Entries are separated by commas or white space, and `#` begins a comment. Also returns the
    /// first mistake. While there is one, those of `before` are kept too: a typing mistake opens no
    /// host to others.
    pub fn parse<'a>(
        data: impl IntoIterator<Item = (&'a String, &'a String)>,
        before: &Reservations,
    ) -> (Reservations, Option<String>) {
        let (mut all, mut mistake) = (BTreeMap::<String, Arc<str>>::new(), None);
        for (namespace, text) in data {
            let owner: Arc<str> = namespace.as_str().into();
            let is_namespace = is_host(namespace) && !namespace.contains(['.', '_']);
            let text = keelson_formats::text::decode_lossy(text.as_bytes());
            let lines = text
                .split(['\n', '\r'])
                .filter_map(|line| line.split('#').next());
            let entries =
                lines.flat_map(|line| line.split(|it: char| it == ',' || it.is_whitespace()));
            for entry in entries.filter(|entry| !entry.is_empty()) {
                let host = entry.trim_end_matches('.').to_ascii_lowercase();
                let why = match all.get(&host) {
                    _ if !is_namespace => "each key must be the name of a namespace".to_owned(),
                    _ if !is_host(&host) => {
                        "expected a host such as shop.example, or *.example".to_owned()
                    }
                    Some(other) if *other != owner => format!("it is also reserved for {other}"),
                    _ => {
                        all.insert(host, owner.clone());
                        continue;
                    }
                };
                let entry: String = entry.chars().take(100).collect();
                mistake.get_or_insert_with(|| {
                    format!("The key {namespace} has the entry {entry:?}: {why}")
                });
            }
        }
        if mistake.is_some() {
            all.extend(before.0.clone());
        }
        if all
            .iter()
            .map(|(host, owner)| host.len() + owner.len() + ENTRY_BYTES)
            .sum::<usize>()
            > MAX_JSON_BYTES
        {
            return (
                before.clone(),
                Some("The entries take more than 256 KiB: reserve domains instead".to_owned()),
            );
        }
        (Reservations(all), mistake)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &Arc<str>)> {
        self.0
            .iter()
            .map(|(host, namespace)| (host.as_str(), namespace))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(data: &[(&str, &str)], before: &Reservations) -> (Reservations, Option<String>) {
        let data: BTreeMap<String, String> = data
            .iter()
            .map(|(key, text)| ((*key).into(), (*text).into()))
            .collect();
        Reservations::parse(&data, before)
    }

    #[test]
    fn reservations_are_read_as_people_write_them() {
        let text = "\u{feff}# the shop\rShop.Example., *.shop.example\r\n\ttill.example pay.example # two\n";
        let (read, mistake) = parse(&[("shop", text), ("blog", "")], &Reservations::default());
        let hosts: Vec<&str> = read.iter().map(|(host, _)| host).collect();
        assert_eq!(
            (hosts, mistake),
            (
                vec![
                    "*.shop.example",
                    "pay.example",
                    "shop.example",
                    "till.example"
                ],
                None
            )
        );
    }

    #[test]
    fn a_mistake_is_named_and_opens_nothing() {
        let (before, _) = parse(&[("shop", "shop.example")], &Reservations::default());
        let many = |count: usize| {
            (0..count)
                .map(|it| format!("{it:09}.shop.example "))
                .collect::<String>()
        };
        assert_eq!(parse(&[("shop", &many(8192))], &before).1, None);
        for data in [
            &[("shop", "https://shop.example")][..],
            &[("shop", "*")],
            &[("shop.example", "shop")],
            &[("blog", "shop.example"), ("shop", "shop.example")],
            &[("shop", &many(8193))],
        ] {
            let (read, mistake) = parse(data, &before);
            assert!(mistake.is_some() && read == before, "{mistake:?}");
        }
    }

    proptest! {
        #[test]
        fn whatever_is_read_is_a_host(text in r"(\*|\.|,|#|\n| |a|B|é|-|/){0,16}") {
            let (read, _) = parse(&[("shop", &text)], &Reservations::default());
            prop_assert!(read.iter().all(|(host, _)| is_host(host)));
        }
    }
}
