//! `keelson history`: changes with their time, author and fields.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use keelson_remote::Remote;
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, output};
use reqwest::Method;
use serde::Deserialize;
use serde_json::Value;

use super::named::Named;
use super::when;

/// How much is shown of a new object, and of a text that has changed. `-o json` shows everything.
const NEW_FIELDS: usize = 12;
const TEXT_LINES: usize = 20;
const LINE_CHARACTERS: usize = 200;

/// Show who changed an object and how, also after it was deleted; or all that people and tools have
/// changed lately
#[derive(Args)]
#[group(id = "history")]
pub struct Options {
    /// KIND/NAME for one object, or KIND for all objects of a kind [default: everything, in all
    /// namespaces unless -n is given]
    object: Option<String>,

    /// Only changes since this time, such as 30m, 2d or 14:05 [default: 1h, unless one object is
    /// named]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    since: Option<String>,

    /// Also list status, Events, and what the cluster's own components wrote, as is done for one
    /// object
    #[arg(long)]
    all: bool,

    /// Show at most this many changes, the newest ones
    #[arg(long, default_value_t = 200, value_name = "COUNT")]
    limit: u32,

    /// Show the values of Secrets, and of whatever else is encrypted at rest
    #[arg(long)]
    show_secrets: bool,

    /// Erase the earlier values of KIND/NAME, or of all objects of KIND, from the history on every
    /// server
    #[arg(long, requires = "object", conflicts_with_all = ["since", "all", "show_secrets"])]
    forget: bool,
}

#[derive(Deserialize)]
struct Changes {
    since: Option<String>,
    until: Option<String>,
    problem: Option<String>,
    gaps: Vec<Gap>,
    #[serde(default)]
    shortened: std::collections::BTreeMap<String, Option<String>>,
    changes: Vec<Change>,
    truncated: bool,
}

#[derive(Deserialize)]
struct Gap {
    from: String,
    to: String,
}

#[derive(Deserialize)]
struct Change {
    revision: i64,
    time: String,
    action: String,
    #[serde(flatten)]
    object: Named,
    kind: String,
    user: String,
    client: String,
    manager: String,
    subresource: String,
    trace: String,
    fields: Vec<Field>,
    forgotten: bool,
}

#[derive(Deserialize)]
struct Field {
    path: String,
    old: Option<Value>,
    new: Option<Value>,
    #[serde(default)]
    hidden: bool,
}

pub async fn history(common: &keelson_remote::Options, options: &Options) -> Result<()> {
    let remote = Remote::connect(common).await?;
    let mut named = match &options.object {
        Some(object) => Named::resolve(&remote, object).await?,
        None => Named {
            namespace: remote.namespace.clone(),
            ..Named::default()
        },
    };
    let is_one = !named.name.is_empty();
    if !is_one && common.namespace.is_none() {
        named.namespace.clear();
    }
    if options.forget {
        return forget(&remote, &named, common).await;
    }
    let since = options.since.as_deref().or((!is_one).then_some("1h"));
    let since = since
        .map(|text| when::parse(text, &jiff::Zoned::now()))
        .transpose()?
        .map(|time| format!("{time:.6}"));
    let [limit, all, secrets] = [
        options.limit.to_string(),
        options.all.to_string(),
        options.show_secrets.to_string(),
    ];
    let query = [
        ("since", since.as_deref().unwrap_or_default()),
        ("limit", &limit),
        ("all", &all),
        ("secrets", &secrets),
    ];
    let response: Value = remote.get(&named.route("history", &query)).await?;
    if common.output == Format::Json {
        return output::json(&response);
    }
    let changes: Changes = serde_json::from_value(response)
        .map_err(|error| Error::tried("read the response", error))?;
    let knows_nothing =
        changes.changes.is_empty() && changes.problem.is_none() && changes.shortened.is_empty();
    if is_one && since.is_none() && knows_nothing {
        let begins = changes
            .since
            .as_deref()
            .map(when::shown)
            .unwrap_or_default();
        return Err(Error::new(format!(
            "the history, which begins at {begins}, has no {}",
            named.shown("")
        ))
        .hint("check the name, and the namespace (-n)"));
    }
    output::lines(draw(&changes, is_one, since.as_deref()))
}

async fn forget(remote: &Remote, named: &Named, common: &keelson_remote::Options) -> Result<()> {
    let response: Value = remote
        .call(Method::POST, &named.route("history/forget", &[]), None)
        .await?;
    if common.output == Format::Json {
        return output::json(&response);
    }
    let what = if named.name.is_empty() {
        format!("all {}", named.resource)
    } else {
        named.shown("")
    };
    let within = if named.namespace.is_empty() {
        String::new()
    } else {
        format!(" in {}", named.namespace)
    };
    output::lines([
        format!(
            "The earlier values of {what}{within} are erased from the history. A server that is away erases them when it returns."
        ),
        "Present values stay. The store keeps replaced values for some minutes, and backups keep theirs.".to_owned(),
    ])
}

/// The API's times all have one form, and so compare as text.
fn draw(changes: &Changes, is_one: bool, since: Option<&str>) -> Vec<String> {
    let mut lines = Vec::new();
    match &changes.since {
        _ if changes.truncated => {
            lines.push("There are earlier changes: raise --limit.".to_owned())
        }
        Some(begins) if since.is_some_and(|since| since < begins.as_str()) => {
            lines.push(format!("The history begins at {}.", when::shown(begins)));
        }
        _ => {}
    }
    lines.extend(changes.shortened.iter().map(|(namespace, begins)| match begins {
        Some(begins) => {
            format!(
                "The history of the namespace {namespace} begins at {}: it took more space than others.",
                when::shown(begins)
            )
        }
        None => format!(
            "The namespace {namespace} is too large for the history: raise the API server's --history-max-size."
        ),
    }));
    let gap_line = |gap: &Gap| {
        format!(
            "--- gap: nothing was recorded from {} to {} ---",
            when::shown(&gap.from),
            when::shown(&gap.to)
        )
    };
    let mut gaps = changes.gaps.iter().peekable();
    for change in &changes.changes {
        lines
            .extend(std::iter::from_fn(|| gaps.next_if(|gap| gap.to <= change.time)).map(gap_line));
        lines.push(headline(change, is_one));
        let is_new =
            change.fields.iter().all(|field| field.old.is_none()) && change.action != "updated";
        let shown = if is_new { NEW_FIELDS } else { usize::MAX };
        let is_shown = |Field { path, .. }: &&Field| match path.starts_with("status") {
            true => !is_new && !path.ends_with("Time") && !path.ends_with("].type"),
            false => !is_new || path != "metadata.uid",
        };
        let fields: Vec<&Field> = change.fields.iter().filter(is_shown).collect();
        for field in fields.iter().take(shown) {
            let is_base64 =
                change.object.is("", "secrets") && field.path.starts_with("data") && !field.hidden;
            lines.extend(
                field_lines(field, is_base64)
                    .into_iter()
                    .map(|line| format!("    {line}")),
            );
        }
        if fields.len() > shown {
            lines.push(format!("    and {} more fields", fields.len() - shown));
        }
        if change.forgotten {
            lines.push(
                "    (values were forgotten, or are those of a Secret from before your right to read it)".to_owned(),
            );
        }
    }
    lines.extend(gaps.map(gap_line));
    if changes.changes.is_empty() {
        lines.push("No changes.".to_owned());
    }
    if changes
        .changes
        .iter()
        .flat_map(|change| &change.fields)
        .any(|field| field.hidden)
    {
        lines.push("To see hidden values: --show-secrets".to_owned());
    }
    if let Some(problem) = &changes.problem {
        let until = changes
            .until
            .as_deref()
            .map_or_else(|| "the start".to_owned(), when::shown);
        lines.push(format!(
            "--- gap: nothing was recorded since {until}: {problem} ---"
        ));
    }
    lines
}

fn headline(change: &Change, is_one: bool) -> String {
    let mut line = format!(
        "{}  revision {}  ",
        when::shown(&change.time),
        change.revision
    );
    if !is_one {
        line += &change.object.shown(&change.kind);
        line += &if change.object.namespace.is_empty() {
            " ".to_owned()
        } else {
            format!(" in {} ", change.object.namespace)
        };
    }
    line += &match change.action.as_str() {
        "updated" if !change.subresource.is_empty() => format!("updated ({})", change.subresource),
        "deleting" => "marked for deletion".to_owned(),
        "existed" => "already there when recording began".to_owned(),
        "absent" => "deleted during the gap".to_owned(),
        action => action.to_owned(),
    };
    if !change.user.is_empty() {
        line += &format!(" by {}", change.user);
    }
    let client: Vec<&str> = [&*change.client, &change.manager]
        .into_iter()
        .filter(|it| !it.is_empty())
        .collect();
    if !client.is_empty() {
        line += &format!(" ({})", client.join(", "));
    }
    if is_one && !change.trace.is_empty() {
        line += &format!("  trace {}", change.trace);
    }
    line
}

fn field_lines(field: &Field, is_base64: bool) -> Vec<String> {
    let decoded = |text: &str| String::from_utf8(BASE64_STANDARD.decode(text).ok()?).ok();
    let text = |value: &Value| match value.as_str() {
        Some(text) if is_base64 => decoded(text).unwrap_or_else(|| text.to_owned()),
        Some(text) if !text.is_empty() => text.to_owned(),
        _ => value.to_string(),
    };
    let short = |text: &str| match text.char_indices().nth(LINE_CHARACTERS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    };
    let (path, old, new) = (
        &field.path,
        field.old.as_ref().map(text),
        field.new.as_ref().map(text),
    );
    let sign = if old.is_none() {
        '+'
    } else if new.is_none() {
        '-'
    } else {
        '~'
    };
    let both: Vec<&str> = old.iter().chain(&new).map(String::as_str).collect();
    if !both.iter().any(|text| text.trim_end().contains('\n')) {
        return vec![format!(
            "{sign} {path}: {}",
            both.into_iter().map(short).collect::<Vec<_>>().join(" -> ")
        )];
    }
    let [old, new] = [&old, &new].map(|text| {
        text.as_deref()
            .unwrap_or_default()
            .lines()
            .collect::<Vec<_>>()
    });
    let head = old
        .iter()
        .zip(&new)
        .take_while(|(old, new)| old == new)
        .count();
    let tail = old[head..]
        .iter()
        .rev()
        .zip(new[head..].iter().rev())
        .take_while(|(old, new)| old == new)
        .count();
    let mut lines = vec![format!("{sign} {path}, from line {}:", head + 1)];
    for (sign, text) in [
        ('-', &old[head..old.len() - tail]),
        ('+', &new[head..new.len() - tail]),
    ] {
        lines.extend(
            text.iter()
                .take(TEXT_LINES)
                .map(|line| format!("    {sign} {}", short(line))),
        );
        lines.extend(
            (text.len() > TEXT_LINES)
                .then(|| format!("    {sign} and {} more lines", text.len() - TEXT_LINES)),
        );
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_long_text_only_the_changed_lines_are_shown() {
        let field = |old: &str, new: &str| Field {
            path: "data.a".into(),
            old: Some(old.into()),
            new: Some(new.into()),
            hidden: false,
        };
        assert_eq!(
            field_lines(&field("green", "red"), false),
            ["~ data.a: green -> red"]
        );
        assert_eq!(
            field_lines(&field("YQ==", "/w=="), true),
            ["~ data.a: a -> /w=="]
        );
        let lines = field_lines(&field("a\nb\nb\nz", "a\nb\nc\nd\nz"), false);
        assert_eq!(
            lines,
            ["~ data.a, from line 3:", "    - b", "    + c", "    + d"]
        );
    }
}
