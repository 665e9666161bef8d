//! The AdmissionConfiguration file of `--admission-control-config-file`: each plugin's settings,
//! inline or in a file of their own.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use apiserver_validation::config_file;
use apiserver_validation::config_file::Error;
use apiserver_validation::fields::{Fields, FieldsMut};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

const VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
/// Plugins whose settings may be the whole file, from before there was an AdmissionConfiguration,
/// and their keys in it.
const UNVERSIONED: [(&str, &str); 2] = [
    ("ImagePolicyWebhook", "imagePolicy"),
    ("PodNodeSelector", "podNodeSelectorPluginConfig"),
];

/// One plugin's settings.
pub(super) struct Configuration {
    /// Where they were read from.
    pub file: PathBuf,
    pub value: Value,
}

impl Configuration {
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, String> {
        T::deserialize(&self.value).map_err(|error| error.to_string())
    }

    /// Checks `apiVersion` and `kind`, and parses the other fields. The first of `versions` is the
    /// one that the error suggests.
    pub fn parse_versioned<T: DeserializeOwned>(
        &self,
        versions: &[&str],
        kind: &str,
    ) -> Result<T, String> {
        if self.value.text("kind") != kind || !versions.contains(&self.value.text("apiVersion")) {
            return Err(format!(
                "expected apiVersion {} and kind {kind}",
                versions[0]
            ));
        }
        let mut rest = self.value.clone();
        rest.remove_field("apiVersion");
        rest.remove_field("kind");
        T::deserialize(rest).map_err(|error| error.to_string())
    }

    /// A relative path starts at the directory of the file that names it.
    pub fn resolve(&self, path: &Path) -> PathBuf {
        self.file.parent().unwrap_or(Path::new("")).join(path)
    }

    fn read(file: PathBuf) -> Result<Configuration, Error> {
        Ok(Configuration {
            value: config_file::read_yaml(&file)?,
            file,
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    plugins: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    #[serde(default)]
    path: PathBuf,
    configuration: Option<Value>,
}

/// Reads the file, and returns each plugin's configuration, keyed by plugin name.
pub(super) fn load(path: &Path) -> Result<BTreeMap<String, Configuration>, Error> {
    let whole = Configuration::read(path.to_owned())?;
    let inline = |value: Value| Configuration {
        file: path.to_owned(),
        value,
    };
    let mut all = BTreeMap::new();
    for (name, key) in UNVERSIONED
        .into_iter()
        .filter(|(_, key)| whole.value.present(key))
    {
        all.insert(
            name.to_owned(),
            inline(serde_json::json!({ key: whole.value.sub(key) })),
        );
    }
    if !all.is_empty() && !whole.value.present("plugins") {
        return Ok(all);
    }
    let file: File = whole
        .parse_versioned(&VERSIONS, "AdmissionConfiguration")
        .map_err(|why| Error::in_file(path, why))?;
    for entry in file.plugins {
        let configuration = match entry.configuration {
            Some(value) => inline(value),
            None if entry.path.as_os_str().is_empty() => continue,
            None => Configuration::read(whole.resolve(&entry.path))?,
        };
        if all.insert(entry.name.clone(), configuration).is_some() {
            return Err(Error::in_file(
                path,
                format_args!("plugin {:?} is configured twice", entry.name),
            ));
        }
    }
    Ok(all)
}
