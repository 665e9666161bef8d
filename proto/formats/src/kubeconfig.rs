//! Kubeconfig files, merged as kubectl merges them: the first file that has a name, or a current
//! context, decides.
//!
//! An absent field is empty. Nothing here implements `Debug`, because a user's fields are secret.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use crate::json::{Limits, ParseError};
use crate::{text, yaml};

/// The limit for a kubeconfig, and for a file with a token.
const MAX_FILE_MIB: u16 = 16;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("{path} is not a kubeconfig: {source}")]
    Syntax { path: PathBuf, source: ParseError },
    #[error("{files} has no current context")]
    NoCurrentContext { files: String },
    #[error("there is no {what} {name:?} in {files}")]
    Missing {
        what: &'static str,
        name: String,
        files: String,
    },
    #[error("{field}-data in the kubeconfig is not base64: {source}")]
    Encoding {
        field: &'static str,
        source: base64::DecodeError,
    },
}

/// One context, with the entries that it names. Their paths no longer depend on the file that they
/// stood in.
#[derive(Clone, Default)]
pub struct Context {
    pub cluster: Cluster,
    pub user: User,
    pub namespace: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Cluster {
    pub server: String,
    pub tls_server_name: String,
    pub insecure_skip_tls_verify: bool,
    pub proxy_url: String,
    pub certificate_authority: PathBuf,
    pub certificate_authority_data: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct User {
    pub client_certificate: PathBuf,
    pub client_certificate_data: String,
    pub client_key: PathBuf,
    pub client_key_data: String,
    pub token: String,
    #[serde(rename = "tokenFile")]
    pub token_file: PathBuf,
    pub username: String,
    pub password: String,
    #[serde(rename = "as")]
    pub as_user: String,
    pub as_groups: Vec<String>,
    pub exec: Value,
    pub auth_provider: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct File {
    current_context: String,
    contexts: Vec<Named<References>>,
    clusters: Vec<Named<Cluster>>,
    users: Vec<Named<User>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Named<Entry: Default> {
    name: String,
    #[serde(alias = "context", alias = "cluster", alias = "user")]
    entry: Entry,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
struct References {
    cluster: String,
    user: String,
    namespace: String,
}

impl Context {
    /// Reads the context of this name, or else the current one.
    pub fn read(paths: &[impl AsRef<Path>], name: Option<&str>) -> Result<Context, Error> {
        let mut merged = File::default();
        for path in paths {
            merged.append(File::read(path.as_ref())?);
        }
        let files =
            Vec::from_iter(paths.iter().map(|path| path.as_ref().display().to_string())).join(", ");
        let context = match name.unwrap_or(&merged.current_context) {
            "" => return Err(Error::NoCurrentContext { files }),
            name => find(&merged.contexts, "context", name, &files)?,
        };
        let user = match context.user.as_str() {
            "" => User::default(),
            name => find(&merged.users, "user", name, &files)?,
        };
        let cluster = find(&merged.clusters, "cluster", &context.cluster, &files)?;
        Ok(Context {
            cluster,
            user,
            namespace: context.namespace,
        })
    }

    /// Reads a webhook's kubeconfig. It need not name the only entry of a list, because upstream's
    /// examples do not.
    pub fn read_for_webhook(path: &Path) -> Result<Context, Error> {
        fn find_or_only<Entry: Clone + Default>(
            all: &[Named<Entry>],
            what: &'static str,
            name: &str,
            files: &str,
        ) -> Result<Entry, Error> {
            match (all, name) {
                ([], "") => Ok(Entry::default()),
                ([only], "") => Ok(only.entry.clone()),
                _ => find(all, what, name, files),
            }
        }
        let (file, files) = (File::read(path)?, path.display().to_string());
        let context = find_or_only(&file.contexts, "context", &file.current_context, &files)?;
        Ok(Context {
            cluster: find_or_only(&file.clusters, "cluster", &context.cluster, &files)?,
            user: find_or_only(&file.users, "user", &context.user, &files)?,
            namespace: context.namespace,
        })
    }

    /// Returns the files with certificates and keys that it names.
    pub fn pem_files(&self) -> impl Iterator<Item = &PathBuf> {
        let all = [
            &self.cluster.certificate_authority,
            &self.user.client_certificate,
            &self.user.client_key,
        ];
        all.into_iter().filter(|path| is_given(path))
    }
}

impl Cluster {
    pub fn ca(&self) -> Result<Option<Vec<u8>>, Error> {
        pem(
            "certificate-authority",
            &self.certificate_authority_data,
            &self.certificate_authority,
        )
    }
}

impl User {
    pub fn certificate(&self) -> Result<Option<Vec<u8>>, Error> {
        pem(
            "client-certificate",
            &self.client_certificate_data,
            &self.client_certificate,
        )
    }

    pub fn key(&self) -> Result<Option<Vec<u8>>, Error> {
        pem("client-key", &self.client_key_data, &self.client_key)
    }

    /// Returns what `tokenFile` holds now, or else `token`.
    pub fn bearer_token(&self) -> Result<Option<String>, Error> {
        if is_given(&self.token_file) {
            return Ok(Some(read(&self.token_file)?.trim().to_owned()));
        }
        Ok(Some(self.token.clone()).filter(|token| !token.is_empty()))
    }

    /// Returns the Authorization header for `username` and `password`.
    pub fn basic_authorization(&self) -> Option<String> {
        let pair = format!("{}:{}", self.username, self.password);
        (!self.username.is_empty()).then(|| format!("Basic {}", STANDARD.encode(pair)))
    }
}

impl File {
    fn read(path: &Path) -> Result<File, Error> {
        let limits = Limits {
            bytes: usize::from(MAX_FILE_MIB) << 20,
            ..Limits::default()
        };
        // An empty file among several is no error.
        let parsed = yaml::from_slice::<Option<File>>(read(path)?.as_bytes(), &limits);
        let mut file = parsed
            .map_err(|source| Error::Syntax {
                path: path.to_owned(),
                source,
            })?
            .unwrap_or_default();
        file.resolve_paths(path.parent().unwrap_or(Path::new("")));
        Ok(file)
    }

    fn resolve_paths(&mut self, directory: &Path) {
        let mut paths = Vec::from_iter(
            self.clusters
                .iter_mut()
                .map(|named| &mut named.entry.certificate_authority),
        );
        for Named { entry: user, .. } in &mut self.users {
            paths.extend([
                &mut user.client_certificate,
                &mut user.client_key,
                &mut user.token_file,
            ]);
            // A command without a slash is looked up in PATH.
            if let Some(command) = user.exec["command"]
                .as_str()
                .filter(|command| command.contains('/'))
            {
                user.exec["command"] = directory.join(command).to_string_lossy().into();
            }
        }
        for path in paths.into_iter().filter(|path| is_given(path)) {
            *path = directory.join(&path);
        }
    }

    fn append(&mut self, later: File) {
        if self.current_context.is_empty() {
            self.current_context = later.current_context;
        }
        self.contexts.extend(later.contexts);
        self.clusters.extend(later.clusters);
        self.users.extend(later.users);
    }
}

fn find<Entry: Clone + Default>(
    all: &[Named<Entry>],
    what: &'static str,
    name: &str,
    files: &str,
) -> Result<Entry, Error> {
    let found = all
        .iter()
        .find(|named| named.name == name)
        .map(|named| named.entry.clone());
    found.ok_or_else(|| Error::Missing {
        what,
        name: name.to_owned(),
        files: files.to_owned(),
    })
}

/// Returns what `FIELD-data` holds, or else the file that `FIELD` names.
fn pem(field: &'static str, data: &str, path: &Path) -> Result<Option<Vec<u8>>, Error> {
    if !data.is_empty() {
        let decoded = STANDARD.decode(String::from_iter(data.split_whitespace()));
        return decoded
            .map(Some)
            .map_err(|source| Error::Encoding { field, source });
    }
    let read = || {
        text::read_bytes(path).map_err(|source| Error::Read {
            path: path.to_owned(),
            source,
        })
    };
    is_given(path).then(read).transpose()
}

fn read(path: &Path) -> Result<String, Error> {
    text::read_at_most(path, MAX_FILE_MIB.into()).map_err(|source| Error::Read {
        path: path.to_owned(),
        source,
    })
}

fn is_given(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_decides_and_paths_are_relative_to_their_own_file() -> Result<(), Error> {
        let root = tempfile::tempdir().expect("a directory");
        let files = [root.path().join("a/config"), root.path().join("b/config")];
        let first = "\u{feff}current-context: ''\r\nusers:\r\n- {name: u, user: {tokenFile: token, exec: {command: ./login}}}\r\n";
        let second = "current-context: c\ncontexts: [{name: c, context: {cluster: k, user: u, namespace: shop}}, \
                      {name: d, context: {cluster: k}}]\nclusters: [{name: k, cluster: {server: 'https://s', certificate-authority: ca}}]\n\
                      users: [{name: u, user: {token: other}}]";
        for (file, text) in files.iter().zip([first, second]) {
            std::fs::create_dir(file.with_file_name(""))
                .and_then(|()| std::fs::write(file, text))
                .expect("written");
        }
        let context = Context::read(&files, None)?;
        assert_eq!(
            (&*context.cluster.server, &*context.namespace),
            ("https://s", "shop")
        );
        assert_eq!(
            context.cluster.certificate_authority,
            root.path().join("b/ca")
        );
        assert_eq!(
            (&context.user.token_file, &*context.user.token),
            (&root.path().join("a/token"), "")
        );
        assert_eq!(
            context.user.exec["command"].as_str(),
            root.path().join("a/./login").to_str()
        );
        std::fs::write(&context.user.token_file, "\u{feff}secret\r\n").expect("written");
        assert_eq!(context.user.bearer_token()?.as_deref(), Some("secret"));
        assert_eq!(Context::read(&files, Some("d"))?.user.bearer_token()?, None);
        assert!(matches!(
            Context::read(&files, Some("e")),
            Err(Error::Missing {
                what: "context",
                ..
            })
        ));
        Ok(())
    }

    #[test]
    fn what_is_no_kubeconfig_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let file = [root.path().join("config")];
        for text in [
            "",
            "[",
            "- a",
            "text",
            "current-context: c\ncontexts: [{name: c, context: 1}]",
            "contexts: 1",
        ] {
            std::fs::write(&file[0], text).expect("written");
            assert!(Context::read(&file, None).is_err(), "{text}");
        }
    }
}
