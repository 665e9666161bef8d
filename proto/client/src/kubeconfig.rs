//! Kubeconfig files, as far as a component needs them: the current context's server and client
//! certificate.

use std::path::{Path, PathBuf};

use keelson_formats::kubeconfig::{Context, Error};
use keelson_process::Stamps;

use crate::ClientOptions;

/// The current context of a kubeconfig, its files read.
#[derive(Clone, Debug, Default)]
pub struct Kubeconfig {
    /// Several servers, separated by commas in `server`, are equal API servers of one cluster.
    pub servers: Vec<String>,
    pub ca: Option<Vec<u8>>,
    pub certificate: Option<Vec<u8>>,
    pub key: Option<Vec<u8>>,
}

/// Follows a kubeconfig and the files that it names.
#[derive(Default)]
pub(crate) struct Reader {
    named: Vec<PathBuf>,
    stamps: Stamps,
}

impl Reader {
    /// None if no file has changed since the last call, and that succeeded.
    pub(crate) fn read_if_changed(&mut self, path: &Path) -> Option<Result<Kubeconfig, Error>> {
        if !self
            .stamps
            .may_have_changed(self.named.iter().map(PathBuf::as_path).chain([path]))
        {
            return None;
        }
        let read = Context::read(&[path], None).and_then(|context| {
            self.named = context.pem_files().cloned().collect();
            Kubeconfig::of(&context)
        });
        Some(read.inspect_err(|_| self.stamps.forget()))
    }
}

impl Kubeconfig {
    /// Reads the file and the files that it names, relative to its own location.
    pub fn read(path: impl AsRef<Path>) -> Result<Kubeconfig, Error> {
        Kubeconfig::of(&Context::read(&[path], None)?)
    }

    fn of(Context { cluster, user, .. }: &Context) -> Result<Kubeconfig, Error> {
        Ok(Kubeconfig {
            servers: cluster
                .server
                .split(',')
                .map(|server| server.trim().to_owned())
                .collect(),
            ca: cluster.ca()?,
            certificate: user.certificate()?,
            key: user.key()?,
        })
    }

    pub fn into_options(self, user_agent: impl Into<String>) -> ClientOptions {
        ClientOptions {
            endpoints: self.servers,
            ca: self.ca,
            certificate: self.certificate,
            key: self.key,
            user_agent: user_agent.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(text: &str) -> (tempfile::TempDir, PathBuf) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kubeconfig");
        std::fs::write(&path, text).unwrap();
        (directory, path)
    }

    #[test]
    fn the_current_context_is_read_with_its_files() {
        let (directory, path) = written(
            "apiVersion: v1\nkind: Config\ncurrent-context: b\ncontexts:\n- name: b\n  context: {cluster: c, user: u}\nclusters:\n- name: c\n  cluster: {server: 'https://h1:6444, https://h2:6444', certificate-authority: ca.crt}\nusers:\n- name: u\n  user: {client-certificate-data: Y2VydA==, client-key-data: a2V5}\n",
        );
        std::fs::write(directory.path().join("ca.crt"), "ca").unwrap();
        let config = Kubeconfig::read(&path).unwrap();
        assert_eq!(config.servers, ["https://h1:6444", "https://h2:6444"]);
        assert_eq!(config.ca.as_deref(), Some(&b"ca"[..]));
        assert_eq!(config.certificate.as_deref(), Some(&b"cert"[..]));
        assert_eq!(config.key.as_deref(), Some(&b"key"[..]));

        let mut reader = Reader::default();
        let mut last_of_five_polls = || {
            let read = [(); 5].map(|()| reader.read_if_changed(&path));
            assert!(
                read[4].is_none(),
                "files that stay as they are are not read again"
            );
            read.into_iter()
                .flatten()
                .last()
                .and_then(|read| read.unwrap().ca)
        };
        assert_eq!(last_of_five_polls().as_deref(), Some(&b"ca"[..]));
        std::fs::write(directory.path().join("ca.crt"), "another").unwrap();
        assert_eq!(last_of_five_polls().as_deref(), Some(&b"another"[..]));
    }
}
