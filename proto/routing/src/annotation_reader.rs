//! Reads single annotations of ingress-nginx, of which a wrong one closes the Ingress unless it is
//! [`harmless`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use keelson_client::ObjectKey;

use crate::harmless;
use crate::meta::{Problem, comma_separated};
use crate::unsupported::NGINX;

const MAX_RANGES: usize = 1000;

/// Takes annotations away as they are read, so that the unknown ones remain.
pub(crate) struct Reader<'a> {
    pub left: BTreeMap<&'a str, &'a str>,
    pub problems: &'a mut Vec<Problem>,
    pub closed: bool,
    pub closes_hosts: bool,
}

impl Reader<'_> {
    pub fn has(&self, name: &str) -> bool {
        self.left.contains_key(name)
    }

    pub fn take<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        let parsed = parse(self.left.remove(name)?);
        if parsed.is_none() {
            let protects = harmless::annotation(name, "").is_none();
            self.closed |= protects;
            self.closes_hosts |= protects && name.starts_with("auth-tls-");
            let effect = if protects {
                "All requests get 503 until that is corrected"
            } else {
                "It is ignored"
            };
            let message =
                format!("The annotation {NGINX}{name} is invalid: expected {expected}. {effect}");
            self.problems.push(Problem::new(
                if protects {
                    "InvalidProtection"
                } else {
                    "InvalidAnnotation"
                },
                message,
            ));
        }
        parsed
    }

    pub fn one_of(&mut self, name: &str, words: &[&'static str]) -> Option<&'static str> {
        self.take(name, &words.join(" or "), |text| {
            words.iter().copied().find(|word| *word == text)
        })
    }

    pub fn number(&mut self, name: &str) -> Option<u32> {
        self.take(name, "a number", |text| text.parse().ok())
    }

    pub fn secret(&mut self, name: &str, namespace: &str) -> Option<ObjectKey> {
        self.take(
            name,
            "the name of a Secret in the Ingress's namespace",
            |name| {
                let (owner, name) = name.split_once('/').unwrap_or((namespace, name));
                (owner == namespace && !name.is_empty()).then(|| ObjectKey::new(namespace, name))
            },
        )
    }

    pub fn flag(&mut self, name: &str) -> Option<bool> {
        // As Go's strconv.ParseBool.
        self.take(name, "true or false", |text| {
            match &*text.to_ascii_lowercase() {
                "true" | "t" | "1" => Some(true),
                "false" | "f" | "0" => Some(false),
                _ => None,
            }
        })
    }

    pub fn seconds(&mut self, name: &str) -> Option<Duration> {
        let parse = |text: &str| {
            text.trim_end_matches('s')
                .parse::<u32>()
                .ok()
                .filter(|seconds| *seconds > 0)
        };
        self.take(name, "a number of seconds", parse)
            .map(|seconds| Duration::from_secs(seconds.into()))
    }

    pub fn ranges(&mut self, name: &str) -> Option<Vec<IpNet>> {
        let range = |text: &str| {
            text.parse()
                .ok()
                .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
        };
        self.take(
            name,
            "up to 1,000 addresses or CIDR ranges, separated by commas",
            |list| {
                comma_separated(list)
                    .map(range)
                    .collect::<Option<Vec<_>>>()
                    .filter(|all| all.len() <= MAX_RANGES)
            },
        )
    }
}
