//! Named formats: `format.dns1123Label().validate(name)` gives what is wrong with a name, if
//! anything is.

use base64::Engine;

use super::{Row, regex, text};
use crate::error::Error;
use crate::value::time::Timestamp;
use crate::value::url::Url;
use crate::value::{Format, Value};

pub(super) const TABLE: &[Row] = &[
    (
        "validate",
        validate,
        &[(
            "format-validate",
            ".kubernetes.NamedFormat string -> optional(list(string))",
        )],
    ),
    (
        "format.named",
        |it| {
            Ok(FORMATS
                .iter()
                .find(|(key, ..)| text(&it[0]) == Ok(*key))
                .map_or(Value::Optional(None), |(_, format, _)| {
                    Value::some(Value::Format(format))
                }))
        },
        &[("format-named", "string -> optional(kubernetes.NamedFormat)")],
    ),
];

/// A function for each format.
macro_rules! names {
    ($($at:literal $name:literal)*) => {
        &[$(($name, |_| Ok(Value::Format(&FORMATS[$at].1)), &[($name, " -> kubernetes.NamedFormat")])),*]
    };
}

pub(super) const NAMES: &[Row] = names!(
    0 "format.dns1123Label" 1 "format.dns1123Subdomain" 2 "format.dns1035Label" 3 "format.qualifiedName"
    4 "format.dns1123LabelPrefix" 5 "format.dns1123SubdomainPrefix" 6 "format.dns1035LabelPrefix"
    7 "format.labelValue" 8 "format.uri" 9 "format.uuid" 10 "format.byte" 11 "format.date" 12 "format.datetime"
);

#[derive(Debug)]
enum Check {
    Name(&'static Rule),
    /// What a generated name may begin with: it may end in a dash.
    Prefix(&'static Rule),
    Qualified,
    Other(fn(&str) -> bool, &'static str),
    Uri,
}

/// A pattern that names have, with its text for those that do not.
#[derive(Debug)]
struct Rule {
    longest: usize,
    unit: &'static str,
    pattern: &'static str,
    says: &'static str,
    examples: &'static [&'static str],
}

const LABEL: Rule = Rule {
    longest: 63,
    unit: "characters",
    pattern: "[a-z0-9]([-a-z0-9]*[a-z0-9])?",
    says: "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character",
    examples: &["my-name", "123-abc"],
};
const SUBDOMAIN: Rule = Rule {
    longest: 253,
    unit: "characters",
    pattern: r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*",
    says: "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character",
    examples: &["example.com"],
};
const OLD_LABEL: Rule = Rule {
    longest: 63,
    unit: "characters",
    pattern: "[a-z]([-a-z0-9]*[a-z0-9])?",
    says: "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character",
    examples: &["my-name", "abc-123"],
};
const LABEL_VALUE: Rule = Rule {
    longest: 63,
    unit: "bytes",
    pattern: "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?",
    says: "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
    examples: &["MyValue", "my_value", "12345"],
};
const QUALIFIED: Rule = Rule {
    longest: 63,
    unit: "bytes",
    pattern: "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]",
    says: "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character",
    examples: &["MyName", "my.name", "123-abc"],
};

/// Each with its name in expressions.
static FORMATS: [(&str, Format, Check); 13] = [
    (
        "dns1123Label",
        Format {
            name: "DNS1123Label",
            length: 30,
        },
        Check::Name(&LABEL),
    ),
    (
        "dns1123Subdomain",
        Format {
            name: "DNS1123Subdomain",
            length: 60,
        },
        Check::Name(&SUBDOMAIN),
    ),
    (
        "dns1035Label",
        Format {
            name: "DNS1035Label",
            length: 30,
        },
        Check::Name(&OLD_LABEL),
    ),
    (
        "qualifiedName",
        Format {
            name: "QualifiedName",
            length: 60,
        },
        Check::Qualified,
    ),
    (
        "dns1123LabelPrefix",
        Format {
            name: "DNS1123LabelPrefix",
            length: 30,
        },
        Check::Prefix(&LABEL),
    ),
    (
        "dns1123SubdomainPrefix",
        Format {
            name: "DNS1123SubdomainPrefix",
            length: 60,
        },
        Check::Prefix(&SUBDOMAIN),
    ),
    (
        "dns1035LabelPrefix",
        Format {
            name: "DNS1035LabelPrefix",
            length: 30,
        },
        Check::Prefix(&OLD_LABEL),
    ),
    (
        "labelValue",
        Format {
            name: "LabelValue",
            length: 40,
        },
        Check::Name(&LABEL_VALUE),
    ),
    (
        "uri",
        Format {
            name: "URI",
            length: 1103,
        },
        Check::Uri,
    ),
    (
        "uuid",
        Format {
            name: "uuid",
            length: 88,
        },
        Check::Other(is_uuid, "does not match the UUID format"),
    ),
    (
        "byte",
        Format {
            name: "byte",
            length: 84,
        },
        Check::Other(is_base64, "invalid base64"),
    ),
    (
        "date",
        Format {
            name: "date",
            length: 120,
        },
        Check::Other(is_date, "invalid date"),
    ),
    (
        "datetime",
        Format {
            name: "datetime",
            length: 120,
        },
        Check::Other(is_date_time, "invalid datetime"),
    ),
];

fn is_date(text: &str) -> bool {
    Timestamp::parse_date(text).is_some()
}

fn is_date_time(text: &str) -> bool {
    Timestamp::parse(text).is_some_and(|it| it.is_ok())
}

fn is_uuid(text: &str) -> bool {
    let digits: Vec<&str> = text.split('-').collect();
    let lengths: Vec<usize> = digits.iter().map(|part| part.len()).collect();
    (lengths == [8, 4, 4, 4, 12] || lengths == [32])
        && digits.concat().bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn is_base64(text: &str) -> bool {
    !text.is_empty()
        && base64::engine::general_purpose::STANDARD
            .decode(text)
            .is_ok()
}

impl Rule {
    fn broken(&self, text: &str) -> Vec<String> {
        let mut broken = Vec::new();
        if text.len() > self.longest {
            broken.push(format!(
                "must be no more than {} {}",
                self.longest, self.unit
            ));
        }
        let pattern =
            regex::compile(&format!("^(?:{})$", self.pattern)).expect("the patterns here are good");
        if !pattern.is_match(text) {
            let examples: Vec<String> = self
                .examples
                .iter()
                .map(|example| format!("'{example}', "))
                .collect();
            broken.push(format!(
                "{} (e.g. {}regex used for validation is '{}')",
                self.says,
                examples.join(" or "),
                self.pattern
            ));
        }
        broken
    }
}

fn qualified(text: &str) -> Vec<String> {
    let mut broken = Vec::new();
    let parts: Vec<&str> = text.split('/').collect();
    let name = match parts[..] {
        [name] => name,
        ["", name] => {
            broken.push("prefix part must be non-empty".to_owned());
            name
        }
        [prefix, name] => {
            broken.extend(
                SUBDOMAIN
                    .broken(prefix)
                    .into_iter()
                    .map(|text| format!("prefix part {text}")),
            );
            name
        }
        _ => {
            let rule = QUALIFIED.broken("").pop().unwrap_or_default();
            return vec![format!(
                "a qualified name {rule} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')"
            )];
        }
    };
    if name.is_empty() {
        broken.push("name part must be non-empty".to_owned());
    }
    broken.extend(
        QUALIFIED
            .broken(name)
            .into_iter()
            .map(|text| format!("name part {text}")),
    );
    broken
}

fn validate<'a>(it: &[Value<'a>]) -> Result<Value<'a>, Error> {
    let [Value::Format(format), tested] = it else {
        return Err(Error::NoOverload);
    };
    let tested = text(tested)?;
    let (.., check) = FORMATS
        .iter()
        .find(|(_, known, _)| known.name == format.name)
        .ok_or(Error::NoOverload)?;
    let broken = match check {
        Check::Name(rule) => rule.broken(tested),
        Check::Prefix(rule) => match tested.strip_suffix('-') {
            Some(stem) if !stem.is_empty() => rule.broken(&format!("{stem}a")),
            _ => rule.broken(tested),
        },
        Check::Qualified => qualified(tested),
        Check::Other(good, message) => {
            if good(tested) {
                Vec::new()
            } else {
                vec![(*message).to_owned()]
            }
        }
        Check::Uri => Url::parse(tested)
            .err()
            .iter()
            .map(ToString::to_string)
            .collect(),
    };
    if broken.is_empty() {
        return Ok(Value::Optional(None));
    }
    Ok(Value::some(Value::list(
        broken.into_iter().map(Value::text).collect(),
    )))
}
