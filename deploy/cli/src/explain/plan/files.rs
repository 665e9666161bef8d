//! The objects that `-f`, `-R`, `-k` and `-l` name, found as kubectl finds them.

use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use keelson_objects::meta;
use keelson_objects::selector::label;
use keelson_remote::{Resource, manifests};
use keelson_terminal::{Error, Result};
use serde_json::Value;

/// The API server takes no larger body.
const MAX_INPUT_BYTES: u64 = 3 << 20;
/// The file extensions that kubectl reads in a directory. Hidden files are read too.
const ENDINGS: [&str; 3] = [".json", ".yaml", ".yml"];
/// kubectl comes first, because its own version of kustomize is the one that would build the
/// directory.
const KUSTOMIZE: [(&str, &str); 2] = [("kubectl", "kustomize"), ("kustomize", "build")];

#[derive(Args, Default)]
pub struct Files {
    /// A YAML or JSON file, a directory of such files, or - for standard input; may be given again
    #[arg(short = 'f', long = "filename", value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Also read the subdirectories of -f
    #[arg(short = 'R', long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    recursive: Option<bool>,
    /// A kustomization directory; needs kubectl or kustomize in PATH
    #[arg(short, long, value_name = "DIRECTORY", conflicts_with_all = ["files", "recursive"])]
    kustomize: Option<PathBuf>,
    /// Only the objects with these labels, such as app=web
    #[arg(short = 'l', long)]
    pub(super) selector: Option<String>,
}

impl Files {
    pub(super) fn objects(&self) -> Result<Vec<Value>> {
        let selector = label::parse(self.selector.as_deref().unwrap_or_default())
            .map_err(|error| Error::tried("read the selector", error))?;
        let mut objects = match &self.kustomize {
            Some(directory) => parse(directory, &kustomize(directory)?)?,
            None => Vec::new(),
        };
        for path in self.files.iter().flat_map(|argument| split(argument)) {
            let files = if path.is_dir() {
                files_in(&path, self.recursive == Some(true))?
            } else {
                vec![path]
            };
            for file in files {
                objects.extend(parse(&file, &read(&file)?)?);
            }
        }
        objects.retain(|object| selector.matches(object));
        Ok(objects)
    }
}

pub fn resource_of<'a>(resources: &'a [Resource], object: &Value) -> Option<&'a Resource> {
    let (group, version) = meta::split_api_version(meta::api_version(object));
    resources
        .iter()
        .find(|it| it.group == group && it.version == version && it.kind == meta::kind(object))
}

/// Fails if `-n` contradicts an object. The namespace of a kubeconfig's context is only a default,
/// and contradicts nothing.
pub fn check_namespaces(
    objects: &[Value],
    resources: &[Resource],
    flag: Option<&str>,
) -> Result<()> {
    let Some(flag) = flag.filter(|flag| !flag.is_empty()) else {
        return Ok(());
    };
    for object in objects {
        let (kind, name, namespace) = (
            meta::kind(object).to_lowercase(),
            meta::name(object),
            meta::namespace(object),
        );
        let is_namespaced =
            resource_of(resources, object).is_some_and(|resource| resource.is_namespaced);
        if is_namespaced && !namespace.is_empty() && namespace != flag {
            let what = format!(
                "{kind}/{name} has the namespace {namespace}, so kubectl refuses it with -n {flag}"
            );
            return Err(
                Error::new(what).hint("leave out -n, or remove the namespace from the file")
            );
        }
    }
    Ok(())
}

/// Splits `-f a.yaml,b.yaml`, unless a file has that very name.
fn split(argument: &Path) -> Vec<PathBuf> {
    match argument.to_str() {
        Some(list) if !argument.exists() => list.split(',').map(PathBuf::from).collect(),
        _ => vec![argument.to_owned()],
    }
}

/// Lists the manifests in the order of their names. Links to directories are not followed, so there
/// is no cycle.
fn files_in(directory: &Path, is_recursive: bool) -> Result<Vec<PathBuf>> {
    let failed = |error| Error::tried(format!("read {}", directory.display()), error);
    let mut entries: Vec<_> = std::fs::read_dir(directory)
        .and_then(Iterator::collect)
        .map_err(failed)?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    let mut files = Vec::new();
    for entry in entries {
        let is_directory = entry.file_type().map_err(failed)?.is_dir();
        if is_directory && is_recursive {
            files.extend(files_in(&entry.path(), true)?);
        } else if !is_directory
            && ENDINGS
                .iter()
                .any(|ending| entry.file_name().to_string_lossy().ends_with(ending))
        {
            files.push(entry.path());
        }
    }
    Ok(files)
}

fn read(path: &Path) -> Result<Vec<u8>> {
    if path.starts_with("http:") || path.starts_with("https:") {
        return Err(Error::new("a plan downloads no files")
            .hint("pipe the output of `curl -fsSL URL` into -f -"));
    }
    let failed = |error: std::io::Error| Error::tried(format!("read {}", path.display()), error);
    let input: Box<dyn Read> = if path == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(path).map_err(failed)?)
    };
    let mut bytes = Vec::new();
    input
        .take(MAX_INPUT_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    Ok(bytes)
}

fn kustomize(directory: &Path) -> Result<Vec<u8>> {
    for (binary, subcommand) in KUSTOMIZE {
        return match Command::new(binary)
            .args([subcommand, "--"])
            .arg(directory)
            .output()
        {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            Err(error) => Err(Error::tried(format!("run {binary}"), error)),
            Ok(output) if output.status.success() => Ok(output.stdout),
            Ok(output) => Err(Error::new(format!(
                "`{binary} {subcommand} {}` has failed",
                directory.display()
            ))
            .quoting(&String::from_utf8_lossy(&output.stderr))),
        };
    }
    Err(
        Error::new("-k needs kubectl or kustomize, and neither is in PATH")
            .hint("install one of them"),
    )
}

fn parse(path: &Path, bytes: &[u8]) -> Result<Vec<Value>> {
    let name = path.display();
    if bytes.len() as u64 > MAX_INPUT_BYTES {
        return Err(Error::new(format!(
            "{name} is larger than {} MiB",
            MAX_INPUT_BYTES >> 20
        ))
        .hint("plan it in parts"));
    }
    let text = keelson_formats::text::decode(bytes)
        .map_err(|error| Error::tried(format!("read {name}"), error))?;
    // YAML allows this, and so does the manifests directory of a server.
    if let Some(index) = text
        .lines()
        .position(|line| line.starts_with("---") && !manifests::is_separator(line))
    {
        return Err(Error::new(format!(
            "{name}:{}: kubectl takes only a comment after ---",
            index + 1
        )));
    }
    let found = manifests::parse(path, &text).map_err(|error| match path.file_stem() {
        Some(stem) if stem == "kustomization" => {
            Error::new(error).hint("name its directory with -k instead of -f")
        }
        _ => Error::new(error),
    })?;
    // YAML reads `namespace: 2024` as a number, which would pass for no namespace at all.
    let checked = |(origin, object): (String, Value)| match object["metadata"]["namespace"] {
        Value::Null | Value::String(_) => Ok(object),
        _ => Err(
            Error::new(format!("{origin}: metadata.namespace is not a string"))
                .hint("put it in quotes"),
        ),
    };
    found.into_iter().map(checked).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn map(name: &str) -> Value {
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "labels": { "file": name } } })
    }

    #[test]
    fn a_directory_is_read_as_kubectl_reads_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        std::fs::create_dir(path("b.yaml")).unwrap();
        for name in [
            "c.json",
            "a.yml",
            ".hidden.yaml",
            "b.yaml/inner.yaml",
            "LOUD.YAML",
            "a.yml~",
        ] {
            std::fs::write(path(name), map(name).to_string()).unwrap();
        }
        let names = |file: PathBuf, files: Files| {
            let objects = Files {
                files: vec![file],
                ..files
            }
            .objects()
            .unwrap();
            objects.iter().map(meta::name).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            names(path(""), Files::default()),
            ".hidden.yaml a.yml c.json"
        );
        let recursive = Files {
            recursive: Some(true),
            ..Files::default()
        };
        assert_eq!(
            names(path(""), recursive),
            ".hidden.yaml a.yml b.yaml/inner.yaml c.json"
        );
        assert_eq!(
            names(
                path(""),
                Files {
                    selector: Some("file=a.yml".into()),
                    ..Files::default()
                }
            ),
            "a.yml"
        );
        let two = format!("{},{}", path("a.yml~").display(), path("c.json").display());
        assert_eq!(names(two.into(), Files::default()), "a.yml~ c.json");
    }

    #[test]
    fn only_the_flag_contradicts_and_only_a_namespaced_object() {
        let (mut resource, mut elsewhere) = (Resource::default(), map("a"));
        (resource.version, resource.kind) = ("v1".to_owned(), "ConfigMap".to_owned());
        elsewhere["metadata"]["namespace"] = "shop".into();
        let objects = [map("b"), elsewhere];
        let mut passes = |is_namespaced, flag| {
            resource.is_namespaced = is_namespaced;
            check_namespaces(&objects, std::slice::from_ref(&resource), flag).is_ok()
        };
        assert!(passes(true, None) && passes(true, Some("shop")) && passes(false, Some("other")));
        assert!(!passes(true, Some("other")));
    }

    #[test]
    fn a_number_is_no_namespace() {
        let parsed = parse(
            Path::new("f"),
            b"{apiVersion: v1, kind: Pod, metadata: {name: a, namespace: 2024}}",
        );
        assert!(parsed.unwrap_err().to_string().contains("not a string"));
    }

    #[test]
    fn an_object_may_not_begin_on_the_line_of_the_separator() {
        let parsed = |separator: &str| {
            parse(
                Path::new("f"),
                format!("{separator}{}", map("a")).as_bytes(),
            )
        };
        assert!(parsed("--- # a\n").is_ok() && parsed("--- ").is_err());
    }
}
