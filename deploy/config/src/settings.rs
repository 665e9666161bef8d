//! Works out the components' flags and environment from the configuration file and `--flag`, and
//! stores them with the cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use clap::builder::BoolishValueParser;
use keelson_machine::cluster::{Cluster, Flags, LastGood, Layout, Settings, binary};
use keelson_machine::plan::Facts;
use keelson_machine::processes::supervisor::STORED_SETTINGS;
use keelson_machine::{files, host, plan};
use keelson_terminal::{Error, Result, say};
use sha2::{Digest, Sha256};

use crate::file::{COMPONENTS, Config, Entry};
use crate::{node_metadata, spelling};

const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Args, Default)]
pub struct ComponentFlags {
    /// Configuration file; later commands go on using it [default: /etc/keelson/config.yaml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,

    /// A flag for one component, such as apiserver=--v=4 or nodeagent-node-2=--max-pods=20. May be
    /// repeated; replaces the --flag options of earlier commands
    #[arg(long = "flag", value_name = "COMPONENT=FLAG", value_parser = component_flag)]
    flags: Vec<(String, String)>,

    /// Drop the --flag options of earlier commands
    #[arg(long)]
    reset_flags: bool,

    /// On a worker: start its pods after a reboot even if no server responds. This keeps their
    /// Secrets on the disk
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    autonomous: Option<bool>,

    #[arg(skip)]
    keeps_stored: bool,
}

fn component_flag(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((component, flag)) if flag.starts_with("--") => {
            Ok((component.to_owned(), flag.to_owned()))
        }
        _ => Err("expected COMPONENT=--flag=value".to_owned()),
    }
}

impl ComponentFlags {
    /// For commands that change no settings.
    pub fn stored() -> Self {
        Self {
            keeps_stored: true,
            ..Self::default()
        }
    }

    /// Gives the cluster its settings. Nothing is in force before the cluster is saved.
    pub fn give(&self, cluster: &mut Cluster, layout: &Layout, facts: &Facts) -> Result<()> {
        (cluster.writes_audit_log, cluster.reserves_memory) =
            (cluster.is_server(), !cluster.is_witness);
        if self.keeps_stored || std::env::var_os(STORED_SETTINGS).is_some() {
            return Ok(());
        }
        let config = Config::load(layout, self.config.as_deref(), Some(cluster))?;
        let configured = configured_flags(&config, cluster);
        let before = LastGood {
            flags: cluster.extra_flags.clone(),
            settings: cluster.settings.clone(),
        };
        let earlier = match &cluster.settings {
            Some(settings) => settings.given.clone(),
            None => {
                let noted = std::fs::read(note(layout))
                    .ok()
                    .and_then(|text| serde_json::from_slice(&text).ok());
                let noted: Flags = noted.unwrap_or_default();
                without(&cluster.extra_flags, |component, flag| {
                    has(&noted, component, flag)
                })
            }
        };
        let mut given = if self.flags.is_empty() && !self.reset_flags {
            earlier.clone()
        } else {
            Flags::new()
        };
        for (component, flag) in &self.flags {
            given
                .entry(component.clone())
                .or_default()
                .push(with_absolute_path(flag, Path::new(".")));
        }
        cluster.extra_flags = combined(&configured, &given);
        let (labels, taints) = labels_and_taints(&config)?;
        let flags = cluster.extra_flags.values().flatten();
        let digests = flags
            .filter_map(|flag| Some((flag.clone(), digest(layout, flag)?)))
            .collect();
        let environment = proxy_environment(&config, cluster);
        let autonomous = self.autonomous.unwrap_or(cluster.is_autonomous()) && !cluster.has_store();
        // One configuration file may serve all machines, so this is no error.
        if self.autonomous == Some(true) && !autonomous {
            say!("\nWarning: only a worker can be autonomous, so this machine is not.");
        }
        cluster.settings = Some(Settings {
            file: config.named.clone(),
            given: given.clone(),
            digests,
            environment,
            labels,
            taints,
            autonomous,
        });

        let is_changed = cluster.extra_flags != before.flags
            || before
                .settings
                .as_ref()
                .is_some_and(|settings| Some(settings) != cluster.settings.as_ref());
        if !is_changed {
            return Ok(());
        }
        validate(cluster, layout, facts).map_err(|error| with_origin(error, &config))?;
        for (component, flags) in without(&earlier, |component, flag| {
            given
                .get(component)
                .is_some_and(|now| now.iter().any(|it| name(it) == name(flag)))
        }) {
            say!(
                "\nDropping the earlier --flag options of {component}: {}",
                flags.join(" ")
            );
        }
        if layout.cluster_file().exists() {
            cluster.last_good.get_or_insert(before);
        }
        Ok(())
    }
}

/// Stores what the files say now, such that a start which fails does not return to the earlier
/// settings.
pub fn store_without_fallback(layout: &Layout, cluster: &mut Cluster) -> Result<()> {
    ComponentFlags::default().give(cluster, layout, &host::facts())?;
    cluster.last_good = None;
    cluster.save(layout)
}

fn note(layout: &Layout) -> PathBuf {
    layout.configuration().join("configured-flags.json")
}

/// Notes which of the flags in force came from the file. After `upgrade --back`, an earlier release
/// keeps the flags in `cluster.json` and drops their origin; without the note they would then count
/// as `--flag` options, and win over later edits.
pub fn note_origins(layout: &Layout, cluster: &Cluster) -> Result<()> {
    let Some(settings) = &cluster.settings else {
        return Ok(());
    };
    match without(&cluster.extra_flags, |component, flag| {
        has(&settings.given, component, flag)
    }) {
        none if none.is_empty() => files::remove(&note(layout)),
        flags => files::write(
            &note(layout),
            &serde_json::to_vec(&flags).expect("texts are always JSON"),
            0o600,
        ),
    }
}

fn kind(component: &str) -> &str {
    component.split('-').next().unwrap_or_default()
}

fn name(flag: &str) -> &str {
    flag.split('=').next().unwrap_or_default()
}

fn has(flags: &Flags, component: &str, flag: &str) -> bool {
    flags
        .get(component)
        .is_some_and(|own| own.iter().any(|own| own == flag))
}

fn without(flags: &Flags, is_left_out: impl Fn(&str, &str) -> bool) -> Flags {
    let mut flags = flags.clone();
    flags
        .iter_mut()
        .for_each(|(component, own)| own.retain(|flag| !is_left_out(component, flag)));
    flags.retain(|_, own| !own.is_empty());
    flags
}

/// A `--flag` replaces the file's option of the same name. One for a single process gets the file's
/// options of its kind too.
fn combined(configured: &Flags, given: &Flags) -> Flags {
    let mut all = configured.clone();
    for (component, flags) in given {
        let inherited = configured.get(kind(component)).into_iter().flatten();
        let inherited = inherited.filter(|own| !flags.iter().any(|flag| name(flag) == name(own)));
        all.insert(component.clone(), inherited.chain(flags).cloned().collect());
    }
    all
}

fn help(cluster: &Cluster, component: &str) -> String {
    host::printed(&binary(&cluster.binaries, component), "--help")
}

/// What stands after a flag.
#[derive(Debug, PartialEq)]
enum Takes {
    Nothing,
    Boolean,
    Text,
}

fn takes(help: &str, flag: &str) -> Takes {
    let begins_a_flag =
        |line: &&str| line.trim_start().starts_with('-') && !line.starts_with("       ");
    let is_this = |line: &&str| {
        begins_a_flag(line)
            && line.split([' ', '[', '=']).find(|it| it.starts_with("--")) == Some(flag)
    };
    let mut lines = help.lines().skip_while(|line| !is_this(line));
    // One that is hidden from the help gets what YAML makes of the value.
    let Some(first) = lines.next() else {
        return Takes::Boolean;
    };
    let mut all = [first]
        .into_iter()
        .chain(lines.take_while(|line| !begins_a_flag(line)));
    if all.any(|line| line.contains("[possible values: true, false]")) {
        Takes::Boolean
    } else if first.contains('<') {
        Takes::Text
    } else {
        Takes::Nothing
    }
}

/// Sections of components that the machine does not run are left out: one file may serve many
/// machines.
fn configured_flags(config: &Config, cluster: &Cluster) -> Flags {
    let mut flags = Flags::new();
    let agent = flags.entry("nodeagent".to_owned()).or_default();
    let mirror = |entry: &Entry| {
        format!(
            "--registry-mirror={}={}",
            entry.name,
            entry.items().join(";")
        )
    };
    agent.extend(config.of("registry-mirrors").map(mirror));
    agent.extend(
        config
            .of("runtimes")
            .map(|entry| format!("--runtime-handler={}", entry.runtime_handler())),
    );
    for (key, flag) in [
        ("insecure-registries", "insecure-registry"),
        ("node-taints", "register-with-taints"),
    ] {
        agent.extend(
            config
                .of(key)
                .map(Entry::text)
                .filter(|list| !list.is_empty())
                .map(|list| format!("--{flag}={list}")),
        );
    }
    let runs_here = |component: &&str| {
        cluster.has_store() || component.starts_with("node") || *component == "gateway"
    };
    for component in COMPONENTS.into_iter().filter(runs_here) {
        for entry in config.of(component) {
            let flag = format!("--{}", entry.name.trim_start_matches('-'));
            let boolean = spelling::boolean(&entry.value)
                .map(|value| (value, takes(&help(cluster, component), &flag)));
            let flag = match boolean {
                Some((true, Takes::Nothing)) => flag,
                Some((false, Takes::Nothing)) => continue,
                Some((value, Takes::Boolean)) => format!("{flag}={value}"),
                _ => with_absolute_path(
                    &format!("{flag}={}", entry.text()),
                    entry.file.parent().unwrap_or(Path::new("/")),
                ),
            };
            flags.entry(component.to_owned()).or_default().push(flag);
        }
    }
    flags.retain(|component, own| {
        !own.is_empty() && (!cluster.is_witness || component == "raftstore")
    });
    flags
}

fn labels_and_taints(config: &Config) -> Result<(BTreeMap<String, String>, Vec<String>)> {
    let labels = config.of("node-labels").map(|entry| {
        match node_metadata::label_error(&entry.name, &entry.text()) {
            Some(why) => Err(entry.error(format!("invalid label {}: {why}", entry.name))),
            None => Ok((entry.name.clone(), entry.text())),
        }
    });
    let mut taints = Vec::new();
    for entry in config.of("node-taints") {
        for taint in entry.items() {
            node_metadata::taint(&taint)
                .map_err(|why| entry.error(format!("invalid taint {taint}: {why}")))?;
            taints.push(taint);
        }
    }
    Ok((labels.collect::<Result<_>>()?, taints))
}

/// For the node agent, which pulls the images. The cluster's own addresses never go through the
/// proxy.
fn proxy_environment(config: &Config, cluster: &Cluster) -> BTreeMap<String, String> {
    let get = |name: &str| {
        config
            .of("proxy")
            .find(|entry| entry.name == name)
            .map(Entry::text)
    };
    let mut environment: BTreeMap<String, String> =
        [("HTTP_PROXY", "http"), ("HTTPS_PROXY", "https")]
            .into_iter()
            .filter_map(|(variable, key)| Some((variable.to_owned(), get(key)?)))
            .collect();
    if !environment.is_empty() {
        let (pods, services) = (cluster.ranges.pods, cluster.ranges.services);
        let own = format!(
            "localhost,127.0.0.0/8,{pods},{services},.svc,.{}",
            cluster.domain()
        );
        environment.insert(
            "NO_PROXY".to_owned(),
            [own]
                .into_iter()
                .chain(get("no-proxy"))
                .collect::<Vec<_>>()
                .join(","),
        );
    }
    environment
}

/// The file or directory of a flag that a component reads when it starts. Upstream's flags say so
/// by their names.
fn input(flag: &str) -> Option<&Path> {
    const ENDINGS: [&str; 7] = [
        "config",
        "config-dir",
        "file",
        "-cert",
        "-certificate",
        "-key",
        "-authority",
    ];
    let (name, value) = flag.split_once('=')?;
    (ENDINGS.iter().any(|ending| name.ends_with(ending)) && !value.is_empty())
        .then(|| Path::new(value))
}

pub(crate) fn is_relative_path(flag: &str) -> bool {
    let Some((name, value)) = flag.split_once('=') else {
        return false;
    };
    let is_path = input(flag).is_some()
        || ["-dir", "-path", "-conf"]
            .iter()
            .any(|ending| name.ends_with(ending));
    is_path && !matches!(value, "" | "-") && !value.starts_with('/') && !value.contains(',')
}

/// The components run in `/`, where a relative path would not mean what the user meant.
fn with_absolute_path(flag: &str, base: &Path) -> String {
    let Some((name, value)) = flag.split_once('=').filter(|_| is_relative_path(flag)) else {
        return flag.to_owned();
    };
    // One that is found from the root has always worked.
    match std::path::absolute(base.join(value)) {
        Ok(path) if path.exists() || !Path::new("/").join(value).exists() => {
            format!("{name}={}", path.display())
        }
        _ => flag.to_owned(),
    }
}

fn digest(layout: &Layout, flag: &str) -> Option<String> {
    let path = input(flag)?;
    let read = |file: &Path| {
        file.metadata()
            .ok()
            .filter(|it| it.is_file() && it.len() <= MAX_FILE_BYTES)?;
        std::fs::read(file).ok()
    };
    if path.is_dir() {
        let contents: Vec<Vec<u8>> = files::entries(path)
            .iter()
            .filter_map(|file| read(file))
            .collect();
        return Some(hex::encode(Sha256::digest(contents.join(&0))));
    }
    let content = read(path)?;
    let digest = hex::encode(Sha256::digest(&content));
    // No rotation would reach a copy of the cluster's CA or keys.
    if path.starts_with(layout.pki()) {
        return Some(digest);
    }
    // On a full disk the cluster starts without a copy.
    let _ = files::directory(&layout.last_good(), 0o700)
        .and_then(|()| files::write(&layout.last_good().join(&digest), &content, 0o600));
    Some(digest)
}

/// Lets each component parse its command line. Flags are stored with the cluster, so a wrong one
/// would come back each time.
pub fn validate(cluster: &Cluster, layout: &Layout, facts: &Facts) -> Result<()> {
    let processes = plan::possible_processes(cluster, layout, facts);
    for component in cluster.extra_flags.keys() {
        for process in plan::named(&processes, component)? {
            // Arguments are read in their order, and what is wrong with one is said before the help
            // that ends them.
            let output = Command::new(&process.binary)
                .args(&process.arguments)
                .arg("--help")
                .current_dir("/")
                .output();
            let output = output.map_err(|error| Error::file("run", &process.binary, error))?;
            if !output.status.success() {
                let why = String::from_utf8_lossy(&output.stderr);
                let why = why
                    .split("\nUsage:")
                    .next()
                    .unwrap_or_default()
                    .replace("For more information, try '--help'.", "");
                return Err(Error::new(format!("{} refuses its flags", process.name)).quoting(&why));
            }
        }
    }
    Ok(())
}

/// Names the line of the option that a component refuses, if it is in the file.
fn with_origin(error: Error, config: &Config) -> Error {
    let said = error.to_string();
    let first_flag = said
        .split("'--")
        .nth(1)
        .and_then(|rest| rest.split(['\'', ' ', '=', '[']).next());
    let is_refused = |entry: &&Entry| match entry.key.as_str() {
        "runtimes" => said.contains(&format!("'{}'", entry.runtime_handler())),
        key => said.starts_with(key) && Some(entry.name.as_str()) == first_flag,
    };
    match config.entries.iter().find(is_refused) {
        Some(entry) => error.hint(format!("correct {}", entry.origin())),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use keelson_machine::cluster::Network;

    use super::*;

    #[test]
    fn the_file_and_the_command_line_make_one_list_of_flags() -> Result<()> {
        let mut config = Config::default();
        let source = "nodeagent: {max-pods: 5, config: kubelet.yaml, system-reserved: {cpu: 1}}\n\
            registry-mirrors: {docker.io: [http://a, http://b]}\nproxy: {https: http://p, no-proxy: [x.example]}\n\
            runtimes: {crun: /bin/crun, vm: {shim: io.containerd.kata.v2, pod-annotations: [a.*, b]}}";
        config.add(Path::new("/etc/k/config.yaml"), source)?;
        let cluster = Cluster::new(0, Network::Host, 1, 1, PathBuf::new());
        let given = Flags::from([(
            "nodeagent-node-1".to_owned(),
            vec!["--max-pods=9".to_owned()],
        )]);
        let all = combined(&configured_flags(&config, &cluster), &given);
        let expected = [
            "--registry-mirror=docker.io=http://a;http://b",
            "--runtime-handler=crun=/bin/crun",
            "--runtime-handler=vm=shim=io.containerd.kata.v2;pod-annotations=a.*;pod-annotations=b",
            "--config=/etc/k/kubelet.yaml",
            "--system-reserved=cpu=1",
            "--max-pods=9",
        ];
        assert_eq!(all["nodeagent-node-1"], expected);
        assert!(has(&all, "nodeagent", "--max-pods=5"));
        let environment = proxy_environment(&config, &cluster);
        assert_eq!(
            environment["NO_PROXY"],
            "localhost,127.0.0.0/8,10.244.0.0/16,10.96.0.0/16,.svc,.cluster.local,x.example"
        );
        Ok(())
    }

    #[test]
    fn the_help_tells_where_yes_is_a_boolean() {
        let help = "Options:\n  -q, --quiet\n          Less\n\n      --prefix <TEXT>\n          - for none\n\n      \
            --auth[=<BOOL>]\n          Like\n          --prefix\n\n          [possible values: true, false]\n\n      \
            --log <BOOL>  Lines [possible values: true, false]\n";
        assert_eq!(
            ["--quiet", "--prefix", "--auth", "--log", "--other"].map(|flag| takes(help, flag)),
            [
                Takes::Nothing,
                Takes::Text,
                Takes::Boolean,
                Takes::Boolean,
                Takes::Boolean
            ]
        );
    }

    #[test]
    fn only_relative_paths_are_changed() {
        for flag in [
            "--audit-log-path=-",
            "--config=/a",
            "--resolv-conf=",
            "--cluster-domain=etc",
            "--config=etc",
            "--v",
        ] {
            assert_eq!(with_absolute_path(flag, Path::new("/nowhere")), flag);
        }
    }
}
