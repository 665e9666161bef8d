//! Kubeconfig files, merged as kubectl merges them: the first file that has a name, or a current context, decides.

use std::io::Read;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_formats::json::Limits;
use keelson_formats::yaml::parse_yaml;
use keelson_terminal::{Error, Result};
use serde_json::{Value, json};

/// For a kubeconfig, and for each file that it names.
const MAX_FILE_BYTES: usize = 16 << 20;
/// Fields that hold a path, which is relative to the file that it stands in.
const PATHS: [&str; 4] = ["certificate-authority", "client-certificate", "client-key", "tokenFile"];

/// One context, with the entries that it names. Their paths no longer depend on the file.
#[derive(Debug)]
pub struct Context {
    pub cluster: Value,
    /// Always a map.
    pub user: Value,
    pub namespace: Option<String>,
}

impl Context {
    pub fn read(files: &[PathBuf], name: Option<&str>) -> Result<Context> {
        let mut documents = Vec::new();
        for file in files {
            let limits = Limits { bytes: MAX_FILE_BYTES, ..Limits::default() };
            let parsed = parse_yaml(&read(file)?, &limits);
            let parsed =
                parsed.map_err(|error| Error::new(format!("{} is not a kubeconfig: {error}", file.display())))?;
            documents.push((file.parent().unwrap_or(Path::new("")), parsed.value));
        }
        let shown = files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>().join(", ");
        let entry = |what: &str, name: &str| {
            let found = documents.iter().find_map(|(directory, document)| {
                let named = document[format!("{what}s")].as_array()?.iter().find(|entry| entry["name"] == name)?;
                Some(with_paths_from(directory, named[what].clone()))
            });
            found.ok_or_else(|| {
                Error::new(format!("there is no {what} {name:?} in {shown}"))
                    .hint("`kubectl config view` shows what there is")
            })
        };
        let current = documents.iter().find_map(|(_, document)| text(document, "current-context"));
        let name = name
            .or(current)
            .ok_or_else(|| Error::new(format!("{shown} has no current context")).hint("give --context"))?;
        let context = entry("context", name)?;
        Ok(Context {
            cluster: entry("cluster", text(&context, "cluster").unwrap_or_default())?,
            user: text(&context, "user").map_or_else(|| Ok(json!({})), |user| entry("user", user))?,
            namespace: text(&context, "namespace").map(str::to_owned),
        })
    }

    pub fn server(&self) -> &str {
        text(&self.cluster, "server").unwrap_or_default()
    }
}

/// An empty string is as good as none.
pub fn text<'a>(entry: &'a Value, field: &str) -> Option<&'a str> {
    entry[field].as_str().filter(|text| !text.is_empty())
}

/// What `<field>-data` holds, or the file that `<field>` names.
pub fn material(entry: &Value, field: &str) -> Result<Option<Vec<u8>>> {
    let Some(data) = text(entry, &format!("{field}-data")) else {
        return text(entry, field).map(|file| read(Path::new(file))).transpose();
    };
    let decoded = STANDARD.decode(data.split_whitespace().collect::<String>());
    decoded.map(Some).map_err(|error| Error::new(format!("{field}-data in the kubeconfig is not base64: {error}")))
}

pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let reading =
        std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes));
    match reading.map_err(|error| Error::tried(format!("read {}", path.display()), error))? {
        ..=MAX_FILE_BYTES => Ok(bytes),
        _ => Err(Error::new(format!("{} is larger than {} MiB", path.display(), MAX_FILE_BYTES >> 20))),
    }
}

fn with_paths_from(directory: &Path, entry: Value) -> Value {
    let mut entry = if entry.is_object() { entry } else { json!({}) };
    for field in PATHS {
        if let Some(path) = text(&entry, field) {
            entry[field] = directory.join(path).to_string_lossy().into();
        }
    }
    // A command without a slash is looked up in PATH.
    if let Some(command) = text(&entry["exec"], "command").filter(|command| command.contains('/')) {
        entry["exec"]["command"] = directory.join(command).to_string_lossy().into();
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_decides_and_paths_are_relative_to_their_own_file() -> Result<()> {
        let root = tempfile::tempdir().expect("a directory");
        let files = [root.path().join("a/config"), root.path().join("b/config")];
        let first = "\u{feff}current-context: ''\r\nusers:\r\n- {name: u, user: {tokenFile: token, exec: {command: ./login}}}\r\n";
        let second = "current-context: c\ncontexts: [{name: c, context: {cluster: k, user: u, namespace: shop}}, \
                      {name: d, context: {cluster: k}}]\nclusters: [{name: k, cluster: {server: 'https://s', certificate-authority: ca}}]\n\
                      users: [{name: u, user: {token: other}}]";
        for (file, text) in files.iter().zip([first, second]) {
            std::fs::create_dir(file.with_file_name("")).and_then(|()| std::fs::write(file, text)).expect("written");
        }
        let context = Context::read(&files, None)?;
        assert_eq!((context.server(), context.namespace.as_deref()), ("https://s", Some("shop")));
        assert_eq!(context.cluster["certificate-authority"], json!(root.path().join("b/ca")));
        assert_eq!(context.user["tokenFile"], json!(root.path().join("a/token")));
        assert_eq!(context.user["exec"]["command"], json!(root.path().join("a/./login")));
        assert_eq!(context.user["token"], Value::Null);
        assert_eq!(Context::read(&files, Some("d"))?.user, json!({}));
        let error = Context::read(&files, Some("e")).expect_err("no such context").to_string();
        assert!(error.starts_with("there is no context \"e\""), "{error}");
        Ok(())
    }

    #[test]
    fn what_is_no_kubeconfig_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let file = [root.path().join("config")];
        for text in ["", "[", "- a", "text", "current-context: c\ncontexts: [{name: c, context: 1}]", "contexts: 1"] {
            std::fs::write(&file[0], text).expect("written");
            assert!(Context::read(&file, None).is_err(), "{text}");
        }
    }
}
