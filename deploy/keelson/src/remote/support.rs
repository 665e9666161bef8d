//! `keelson support`: one archive for a bug report.
//!
//! It holds what a fixed list of commands and requests prints, and the ends of the components'
//! logs. No file of the configuration directory, no Secret or ConfigMap, no pod's spec and no pod's
//! log is read, and the access log is left out. All text is scrubbed besides, since flags and logs
//! are free text.

use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use futures::StreamExt;
use keelson_cli::explain::why;
use keelson_fleet::protocol::Inspection;
use keelson_machine::cluster::Layout;
use keelson_machine::files;
use keelson_membership::fleet;
use keelson_remote::Remote;
use keelson_terminal::output::Format;
use keelson_terminal::{Error, Result, in_time, output};
use regex::Regex;
use reqwest::Method;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use serde_json::{Value, json};

use super::Target;
use crate::fleet::query::{Route, Selection};

/// How much of the end of each log is included.
const LOG_BYTES: u64 = 2 << 20;
const TIMEOUT: Duration = Duration::from_secs(45);
const COMMANDS: [&str; 4] = ["status", "config", "doctor", "certs"];
const PAGES: [(&str, &str); 3] = [
    ("version.json", "/version"),
    ("readyz.txt", "/readyz?verbose"),
    ("nodes.json", "/api/v1/nodes?limit=500&pretty=true"),
];

type Entries = Vec<(String, String)>;

pub async fn support(target: &Target, selection: &Selection, file: Option<PathBuf>) -> Result<()> {
    let name = format!(
        "keelson-support-{}",
        jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ")
    );
    let file = file.unwrap_or_else(|| format!("{name}.tar.gz").into());
    let system = ["/proc/version", "/etc/os-release"]
        .map(|path| std::fs::read_to_string(path).unwrap_or_default())
        .concat();
    let version = format!(
        "keelson {} on {}\n{system}",
        keelson_process::version::text(),
        std::env::consts::ARCH
    );
    let mut entries = vec![("version.txt".to_owned(), version)];
    let mut left_out = Vec::new();
    match of_cluster(&target.remote()).await {
        Ok(more) => entries.extend(more),
        Err(error) => left_out.push(format!("what the API server knows: {error}")),
    }
    let of_machines = match selection.is_given() {
        true => of_selected(target, selection, &mut left_out).await,
        false => of_machine(target.layout()).await,
    };
    match of_machines {
        Ok(more) => entries.extend(more),
        Err(error) => left_out.push(format!("status, configuration and logs: {error}")),
    }
    entries.extend(
        (!left_out.is_empty()).then(|| ("left-out.txt".to_owned(), left_out.join("\n") + "\n")),
    );
    write(&file, &name, &entries)
        .map_err(|error| Error::tried(format!("write {}", file.display()), error))?;
    if target.given.output == Format::Json {
        let names = Vec::from_iter(entries.iter().map(|(name, _)| name));
        return output::json(&json!({ "file": file, "entries": names, "leftOut": left_out }));
    }
    let written = format!(
        "Wrote {} with {} files, without Secrets or keys. It has names and addresses: review it before you publish it.",
        file.display(),
        entries.len()
    );
    output::lines(
        left_out
            .iter()
            .map(|what| format!("Left out: {what}"))
            .chain([written]),
    )
}

/// What this binary prints for a subcommand, whether it fails or not: a report is wanted when
/// things fail.
async fn own_output(layout: &Layout, subcommand: &str) -> String {
    let running = fleet::keelson(layout, &[subcommand])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    match in_time("run it", TIMEOUT, running).await {
        Ok(output) => {
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        }
        Err(error) => error.to_string(),
    }
}

async fn of_cluster(options: &keelson_remote::Options) -> Result<Entries> {
    let remote = Remote::connect(options).await?;
    let mut entries = Entries::new();
    for (name, path) in PAGES {
        let response = remote
            .send(Method::GET, path, HeaderMap::new(), Vec::new())
            .await?;
        entries.push((
            format!("cluster/{name}"),
            in_time("read it", TIMEOUT, response.text()).await?,
        ));
    }
    let why = why::overview(&remote, options.namespace.as_deref()).await;
    let why = why.map_or_else(|error| error.to_string(), |lines| lines.join("\n"));
    entries.push(("cluster/why.txt".to_owned(), why + "\n"));
    let scope = options
        .namespace
        .as_ref()
        .map(|namespace| format!("/namespaces/{namespace}"))
        .unwrap_or_default();
    let path = format!("/api/v1{scope}/pods?limit=5000");
    let table = HeaderMap::from_iter([(
        ACCEPT,
        HeaderValue::from_static("application/json;as=Table;v=v1;g=meta.k8s.io"),
    )]);
    let pods = keelson_remote::decode::<Value>(
        &path,
        remote.send(Method::GET, &path, table, Vec::new()).await?,
    )
    .await;
    let row = |row: &Value| {
        format!(
            "{} {}\n",
            row["object"]["metadata"]["namespace"], row["cells"]
        )
    };
    let pods = pods.map_or_else(
        |error| error.to_string(),
        |table| {
            table["rows"]
                .as_array()
                .into_iter()
                .flatten()
                .map(row)
                .collect()
        },
    );
    entries.push(("cluster/pods.txt".to_owned(), pods));
    Ok(entries)
}

async fn of_selected(
    target: &Target,
    selection: &Selection,
    left_out: &mut Vec<String>,
) -> Result<Entries> {
    let route = Route::new(target.machine(), &target.remote()).await?;
    let (mut responses, mut entries) = (
        route.inspect(selection, Inspection::Support).await?,
        Entries::new(),
    );
    while let Some((machine, response)) = responses.next().await {
        match response.and_then(|it| {
            serde_json::from_str::<Entries>(&it.stdout).map_err(|_| Error::new(it.stderr))
        }) {
            // The names are that machine's, and must not lead out of its directory.
            Ok(own) => entries.extend(
                own.into_iter()
                    .filter(|(name, _)| !name.contains(".."))
                    .filter_map(|(name, text)| {
                        Some((
                            format!("machines/{machine}/{}", name.strip_prefix("machine/")?),
                            text,
                        ))
                    }),
            ),
            Err(error) => left_out.push(format!("the machine {machine}: {error}")),
        }
    }
    Ok(entries)
}

/// Prints this machine's part of an archive that is made elsewhere.
pub async fn print_machine_entries(layout: Layout) -> Result<()> {
    output::json(&of_machine(Some(layout)).await?)
}

async fn of_machine(layout: Option<Layout>) -> Result<Entries> {
    let layout =
        layout.filter(|layout| layout.cluster_file().exists() && nix::unistd::geteuid().is_root());
    let layout = layout
        .ok_or_else(|| Error::new("they need root on a machine of the cluster, or --cluster"))?;
    let mut entries = Entries::new();
    for command in COMMANDS {
        let printed = own_output(&layout, command).await;
        entries.push((format!("machine/{command}.txt"), printed));
    }
    for name in files::names(&layout.logs())
        .into_iter()
        .filter(|name| name.ends_with(".log") && !name.contains("audit"))
    {
        let text = tail(&layout.logs().join(&name)).unwrap_or_else(|error| error.to_string());
        entries.push((format!("machine/logs/{name}"), text));
    }
    Ok(entries)
}

/// Whole lines only: half of a token would not be recognized as one.
fn tail(path: &Path) -> std::io::Result<String> {
    let (mut file, mut bytes) = (std::fs::File::open(path)?, Vec::new());
    let start = file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(LOG_BYTES),
    ))?;
    file.take(LOG_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(if start == 0 {
        &text
    } else {
        text.split_once('\n').map_or("", |(_, rest)| rest)
    }
    .to_owned())
}

fn write(path: &Path, directory: &str, entries: &Entries) -> std::io::Result<()> {
    let file = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, text) in entries {
        let (text, mut header) = (scrubbed(text), tar::Header::new_gnu());
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
        archive.append_data(&mut header, format!("{directory}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()?;
    keelson_files::sync(path)
}

/// Leaves out the lines of the gateway's access log, which has visitors' addresses, and paths that
/// may be secret links.
fn without_access_log(text: &str) -> String {
    text.split_inclusive('\n')
        .filter(|line| !(line.contains(r#""client":"#) && line.contains(r#""path":"#)))
        .collect()
}

fn scrubbed(text: &str) -> String {
    /// What the first group matches stays.
    const SECRETS: [&str; 9] = [
        r"(?s)()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z)",
        r"()eyJ[\w-]{8,}\.[\w-]{8,}\.[\w-]*",
        r"()(?-u:\b)[a-z0-9]{6}\.[a-z0-9]{16}(?-u:\b)",
        r"(?i)((?:bearer|basic) )[\w.~+/=-]{8,}",
        r"(://)[^/\s]+(?:@)",
        r#"(?i)((?:password|passphrase|secret|token|access[-_]?key|credentials?)"?(?:=|": ?)"?)[^\s"/][^\s"]*"#,
        // What parsers quote of a file, and in the logs of earlier releases also of a manifest or a
        // Secret. The rest of the line goes.
        r#"((?:invalid (?:type|value): string|unknown anchor|cannot decode|patch: Invalid value:) )\\*["'`].*"#,
        r"(invalid environment variable).*",
        // A row of `keelson config` for a component's flag. A path is no secret.
        r"(?im)^(\S+[.-](?:password|passphrase|secret|token|key|credentials?) +)[^\s/]\S*",
    ];
    static PATTERNS: LazyLock<[Regex; 9]> =
        LazyLock::new(|| SECRETS.map(|pattern| Regex::new(pattern).expect("a constant pattern")));
    PATTERNS
        .iter()
        .fold(without_access_log(text), |text, pattern| {
            pattern.replace_all(&text, "${1}***").into_owned()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_and_the_rest_stays() {
        for text in [
            "-----BEGIN EC PRIVATE KEY-----\nhidden\n-----END EC PRIVATE KEY-----",
            "eyJhbGciOiJSUzI1.eyJhiddenaaaa.hidden",
            "join with hidden.0123456789abcdef now",
            "Authorization: Bearer hidden-hidden",
            r#"{"time":"2026-01-02T03:04:05Z","client":"192.0.2.7","method":"GET","host":"a","path":"/reset/hidden"}"#,
            "https://user:hidden@proxy:3128",
            "--oidc-client-secret=hidden",
            r#"{"password": "hidden"}"#,
            "apiserver.oidc-client-secret   hidden   --flag",
            "yaml: unknown anchor 'hidden' referenced",
            "yaml: cannot decode `hidden` as a !!int",
            r#"error="cannot use keys.yaml: invalid type: string \"hidden\", expected a sequence""#,
            r#"runc create failed: invalid environment variable "A=hidden\x00""#,
        ] {
            assert!(!scrubbed(text).contains("hidden"), "{}", scrubbed(text));
        }
        let plain = "apiserver.token-auth-file  /etc/tokens\nsecret \"db\" not found at https://10.0.0.1:6443/api\n";
        assert_eq!(scrubbed(plain), plain);
    }
}
