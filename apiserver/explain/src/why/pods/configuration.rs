//! Volumes, ConfigMaps and Secrets that let a container start, without the file or the value that
//! was meant.

use std::collections::{BTreeMap, HashMap};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::start;
use crate::view::history::{Change, Field};
use crate::why::prelude::*;
use crate::why::storage;

/// The values of so many ConfigMaps and Secrets are read for one container.
const MAX_USES: usize = 50;
/// Seconds for a rollout to follow a change.
const GRACE: i64 = 20;
/// Parts of the names of images whose servers read their configuration once.
const SERVERS: [&str; 8] = [
    "nginx",
    "haproxy",
    "httpd",
    "redis",
    "postgres",
    "mysql",
    "mariadb",
    "mosquitto",
];
/// These come before `_PASSWORD` in the variables that a database's image reads only when it finds
/// its data directory empty.
const DATABASES: [&str; 6] = [
    "POSTGRES",
    "MYSQL",
    "MYSQL_ROOT",
    "MARIADB",
    "MARIADB_ROOT",
    "MONGO_INITDB_ROOT",
];
/// Seconds from a claim's creation until its database can have started, and those for which a new
/// password is reported.
const FIRST_START: i64 = 5;
const RECENT: i64 = 3600;

fn lookup(view: &Visible, used: &Use) -> Lookup<Config> {
    view.lookup(used.resource, &used.object.namespace, &used.object.name)
}

/// Returns the keys that are used, with their values.
fn values(view: &Visible, used: &Use) -> Vec<(String, String)> {
    let config = lookup(view, used).found().unwrap_or_default();
    let keys = config
        .keys()
        .filter(|key| used.key.is_none_or(|used| used == *key));
    keys.filter_map(|key| Some((key.to_owned(), config.text(key)?)))
        .collect()
}

/// Returns the name, the value and the source of each variable that `envFrom` brings.
fn imported<'a>(
    view: &Visible,
    pod: &'a Pod,
    container: &'a Container,
) -> impl Iterator<Item = (String, String, Ref)> {
    let imports = pod
        .uses(container)
        .into_iter()
        .filter(|it| it.way == Way::Variable && it.key.is_none())
        .take(MAX_USES);
    imports.flat_map(|it| {
        values(view, &it)
            .into_iter()
            .map(move |(name, value)| (name, value, it.object.clone()))
    })
}

pub fn mounts(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let uses = pod.containers().flat_map(|container| pod.uses(container));
    let of_volumes = pod
        .spec
        .volumes
        .iter()
        .filter_map(|it| Some(of_volume(pod, it)?.of(pod).keyed(&it.name)));
    let of_claims =
        start::claims(inquiry, pod).filter_map(|claim| storage::passed_over(inquiry, &claim));
    uses.filter_map(|used| misnamed(inquiry, pod, &used))
        .chain(of_volumes)
        .chain(of_claims)
        .collect()
}

fn of_volume(pod: &Pod, volume: &Volume) -> Option<ManifestCause> {
    let (name, source) = (
        volume.name.clone(),
        volume.config_map.as_ref().or(volume.secret.as_ref()),
    );
    let mounts = |it: &&Container| {
        it.volume_mounts
            .iter()
            .chain(&it.volume_devices)
            .any(|mount| mount.name == name)
    };
    let mode = source.map_or(volume.projected.default_mode, |source| source.default_mode);
    match Vec::from_iter(pod.containers().filter(mounts))[..] {
        [] if source.is_some() || volume.claim().is_some() => {
            Some(VolumeNotMounted(name, source.is_none()))
        }
        [only] if pod.is_init(only) && volume.empty_dir.is_some() && !name.contains("tmp") => {
            Some(MountedOnlyAtInit(name, only.name.clone()))
        }
        _ => [400, 440, 444, 500]
            .contains(&mode)
            .then_some(DecimalMode(name, mode)),
    }
}

fn misnamed(inquiry: &Inquiry, pod: &Pod, used: &Use) -> Option<Problem> {
    let config = match lookup(inquiry, used) {
        Lookup::Missing if used.source.optional => {
            let near = inquiry.search(used.resource, &pod.namespace, |it| {
                is_near(&used.object.name, it.name())
            });
            return Some(
                OptionalMisnamed(pod.to_ref(), near.first()?.name().into()).at(used.object.clone()),
            );
        }
        lookup => lookup.found()?,
    };
    let cause = match (
        used.key.filter(|key| config.keys().all(|own| own != *key)),
        used.mount,
    ) {
        (Some(key), Some(mount)) => {
            // The subPath may name a directory, or a file from another source.
            let has_directories = used.source.items.iter().any(|item| item.path.contains('/'));
            pod.volume(&mount.name)
                .filter(|volume| volume.projected.sources.is_empty() && !has_directories)?;
            SubPathWithoutKey(key.into(), pod.to_ref(), mount.mount_path.clone())
        }
        (Some(key), None) if used.source.optional => {
            let near = config
                .keys()
                .find(|own| is_near(&key.to_ascii_lowercase(), &own.to_ascii_lowercase()))?;
            OptionalKeyMisnamed(key.into(), pod.to_ref(), near.into())
        }
        (None, Some(mount)) if used.way == Way::Volume => {
            let key = config.keys().find(|key| {
                key.contains('.') && mount.mount_path.rsplit('/').next() == Some(key)
            })?;
            MountedAsDirectory(key.into(), pod.to_ref(), mount.mount_path.clone())
        }
        _ => return None,
    };
    Some(
        cause
            .of(&config)
            .detail(Detail::Keys(config.keys().collect())),
    )
}

pub fn malformed(inquiry: &Inquiry, pod: &Pod, container: &Container) -> Option<Problem> {
    pod.uses(container)
        .into_iter()
        .take(MAX_USES)
        .find_map(|used| {
            Some(
                values(inquiry, &used)
                    .into_iter()
                    .find_map(|(key, value)| flaw(&used, key, &value))?
                    .at(used.object),
            )
        })
}

fn flaw(used: &Use, key: String, value: &str) -> Option<ManifestCause> {
    let is_quoted = |quote: char| {
        let inner = value
            .strip_prefix(quote)
            .and_then(|rest| rest.strip_suffix(quote));
        inner.is_some_and(|inner| !inner.is_empty() && !inner.contains(quote))
    };
    let is_assignment = |line: &str| {
        line.split_once('=')
            .is_some_and(|(name, _)| !name.trim().contains([' ', ':']))
    };
    let is_file = key.contains('.') && value.contains('\n') && value.lines().any(is_assignment);
    let has_line_break =
        value.ends_with('\r') || value.find('\n').is_some_and(|at| at + 1 == value.len());
    // Random tokens are often valid base64 too, but of bytes that are no text.
    let is_text = |bytes: Vec<u8>| {
        bytes
            .iter()
            .all(|byte| byte.is_ascii_graphic() || matches!(byte, b' ' | b'\n'))
    };
    let is_plain = used.resource == SECRETS
        && !["64", "auth"]
            .iter()
            .any(|end| key.to_lowercase().ends_with(end));
    Some(match used.way {
        Way::Variable if used.key.is_none() && is_file => FileAsVariable(key),
        Way::Variable if has_line_break => TrailingLineBreak(key),
        Way::Variable if is_quoted('"') || is_quoted('\'') => QuotedValue(key),
        _ if is_plain
            && value.len() >= 8
            && STANDARD.decode(value.trim_end()).is_ok_and(is_text) =>
        {
            EncodedTwice(key)
        }
        _ if (value.starts_with("#!") || key.ends_with(".sh")) && value.contains("\r\n") => {
            WindowsLineEndings(key)
        }
        _ => return None,
    })
}

/// Finds a variable that `envFrom` brings, and that a later entry or `env` sets to something else.
pub fn overridden(inquiry: &Inquiry, pod: &Pod, container: &Container) -> Option<ManifestCause> {
    let has_prefix = container
        .env_from
        .iter()
        .any(|import| !import.prefix.is_empty());
    let imported = imported(inquiry, pod, container).take_while(|_| !has_prefix);
    let literal = container
        .env
        .iter()
        .filter(|it| !it.value.is_empty() && !it.value.contains("$("));
    let own = literal.map(|it| (it.name.clone(), it.value.clone(), "its env".to_owned()));
    let mut earlier = HashMap::new();
    imported
        .map(|(name, value, source)| (name, value, source.to_string()))
        .chain(own)
        .find_map(|(name, value, source)| {
            let (before, loser) = earlier.insert(name.clone(), (value.clone(), source.clone()))?;
            (before != value).then(|| Overridden(container.name.clone(), name, source, loser))
        })
}

/// Finds containers that run with an older ConfigMap or Secret than the current one, or with one
/// that is gone.
pub fn stale(inquiry: &Inquiry, pod: &Pod) -> Vec<Problem> {
    let mut problems = Vec::new();
    for container in &pod.spec.containers {
        let Some(started) = pod.running_since(container) else {
            continue;
        };
        // A restart does not change a database's password.
        let initial = initial_password(inquiry, pod, container);
        for used in pod
            .uses(container)
            .iter()
            .filter(|used| initial.as_ref().is_none_or(|it| it.object != used.object))
        {
            if inquiry
                .sources
                .recent_changes()
                .iter()
                .any(|change| change.object() == used.object)
            {
                problems.extend(stale_use(inquiry, pod, used, started));
            } else if inquiry.is_direct() {
                problems.extend(
                    stale_use(inquiry, pod, used, started).map(|problem| problem.advisory(true)),
                );
            }
        }
        problems.extend(initial);
    }
    problems
}

fn initial_password(inquiry: &Inquiry, pod: &Pod, container: &Container) -> Option<Problem> {
    let claim = start::claims(inquiry, pod).next()?;
    let single = container
        .env
        .iter()
        .filter_map(|it| Some((&it.name, it.value_from.as_ref()?.secret.as_ref()?)));
    let imported = imported(inquiry, pod, container)
        .filter(|it| it.2.kind == "Secret")
        .map(|it| (it.0, it.2.name));
    let mut variables = single
        .map(|(name, source)| (name.clone(), source.name.clone()))
        .chain(imported);
    let (name, secret) = variables.find(|it| {
        it.0.strip_suffix("_PASSWORD")
            .is_some_and(|it| DATABASES.contains(&it))
    })?;
    let secret: Any = inquiry.lookup(SECRETS, &pod.namespace, &secret).found()?;
    let written = inquiry.age(secret.last_written());
    let is_newer = written < RECENT && inquiry.age(claim.created) > written + FIRST_START;
    is_newer.then(|| InitialPassword(name, claim.to_ref(), Age(written)).of(&secret))
}

fn stale_use(inquiry: &Inquiry, pod: &Pod, used: &Use, started: Time) -> Option<Problem> {
    let Use {
        resource,
        object,
        way,
        ..
    } = used;
    if inquiry
        .entry(*resource, &object.namespace, &object.name)
        .found()
        .is_none()
    {
        let missing = inquiry.if_missing(*resource, &object.namespace, &object.name, pod)?;
        return (!used.source.optional).then(|| missing.detail(Detail::AtNextStart));
    }
    let history = inquiry.sources.history_of(*resource, object);
    let later = Vec::from_iter(
        history
            .iter()
            .filter(|change| change.time > started && change.action != "existed"),
    );
    let (keys, last, workload) = (
        changed_keys(&later, used.key),
        later.last()?,
        inquiry.workload_of(pod),
    );
    let changed = Detail::KeysChanged(
        last.author(),
        List::if_any(&keys)?,
        Age(inquiry.age(last.time)),
    );
    // A second container may be there to make the server reload.
    let is_server = matches!(&pod.spec.containers[..], [only] if SERVERS.iter().any(|it| only.image.contains(it)));
    let is_read_once = is_server
        && keys
            .iter()
            .any(|key| [".conf", ".cfg", ".cnf"].iter().any(|it| key.ends_with(it)));
    if *way == Way::Volume && !is_read_once {
        if inquiry.is_direct() {
            inquiry.note(format!(
                "{workload} started with an older {object}: {changed}. Its files are current, \
                 but an application that reads them only at its start needs a restart."
            ));
        }
        return None;
    }
    // A restart that has been asked for may not have reached this pod yet.
    let owner: Workload = inquiry
        .controllers(pod)
        .take(2)
        .last()
        .and_then(|it| it.read())
        .unwrap_or_default();
    let is_current = owner
        .spec
        .template
        .metadata
        .annotations
        .iter()
        .all(|(key, it)| pod.annotation(key) == Some(it));
    let problem = StaleConfiguration(workload, *way)
        .at(object.clone())
        .detail(changed);
    is_current.then(|| problem.advisory(inquiry.age(last.time) < GRACE || *way == Way::Volume))
}

/// Returns the used keys that are not as they were before these changes.
fn changed_keys<'a>(changes: &[&'a Change], used: Option<&str>) -> Vec<&'a str> {
    let mut keys = BTreeMap::<&str, (&Field, &Field)>::new();
    for field in changes.iter().flat_map(|change| &change.fields) {
        let Some(key) = ["data", "binaryData"]
            .iter()
            .find_map(|map| field.path.strip_prefix(map))
        else {
            continue;
        };
        let key = key
            .strip_prefix('.')
            .unwrap_or_else(|| key.trim_matches(['[', ']']));
        keys.entry(key)
            .and_modify(|(_, last)| *last = field)
            .or_insert((field, field));
    }
    keys.retain(|key, (first, last)| {
        used.is_none_or(|used| used == *key) && (last.hidden || first.old != last.new)
    });
    keys.into_keys().collect()
}
