//! Which hosts are asked for the images of a registry, and how: by the agent's flags and by
//! `certs.d`.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::host::{ClientCertificate, Host};
use super::hosts_toml;
use crate::Registries;

impl Host {
    fn has_tls_settings(&self) -> bool {
        self.skip_verify || !self.ca.is_empty() || !self.client.is_empty()
    }

    /// Takes Docker's layout: `*.crt` are CAs, and `NAME.cert` with `NAME.key` is a client
    /// certificate.
    fn add_certificates(&mut self, directory: &Path) {
        let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
            .into_iter()
            .flatten()
            .flatten()
            .map(|file| file.path())
            .collect();
        files.sort();
        for file in files.into_iter().filter(|file| !file.is_dir()) {
            match file.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => self.ca.push(file),
                Some("cert") => {
                    let key = Some(file.with_extension("key"))
                        .filter(|key| key.exists())
                        .unwrap_or_else(|| file.clone());
                    self.client.push(ClientCertificate {
                        certificate: file,
                        key,
                    });
                }
                _ => {}
            }
        }
    }

    /// For a host whose scheme nobody has written down. One that has certificates speaks TLS
    /// whatever its name.
    fn choose_scheme(&mut self, registries: &Registries) {
        if self.has_tls_settings() {
            return;
        }
        if registries.insecure.contains(&self.address) {
            self.is_http = true;
        } else if is_loopback(&self.address) {
            // As containerd, which verifies no certificate on loopback either.
            (self.is_http, self.may_be_tls, self.skip_verify) = (true, true, true);
        }
    }
}

/// The mirrors of the flags, those of `hosts.toml`, and last the registry itself; and what is wrong
/// with the configuration, which is left out as containerd does it. Blocks.
pub fn find(registry: &str, registries: &Registries) -> (Vec<Host>, Vec<String>) {
    let (mut hosts, mut problems) = (Vec::new(), Vec::new());
    let add_certificates = |host: &mut Host, name: &str| {
        let (own, shared): (Vec<_>, Vec<_>) =
            directories(registries, name).partition(|path| !path.ends_with("_default"));
        for candidates in [own, shared] {
            if !host.has_tls_settings() {
                candidates
                    .iter()
                    .for_each(|directory| host.add_certificates(directory));
            }
        }
    };
    for mirror in registries.mirrors.get(registry).into_iter().flatten() {
        match Host::at(mirror, false) {
            Err(why) => problems.push(format!("--registry-mirror: {why}")),
            Ok(mut host) => {
                let address = host.address.clone();
                add_certificates(&mut host, &address);
                if !mirror.contains("://") {
                    host.choose_scheme(registries);
                }
                hosts.push(Host {
                    is_mirror: true,
                    ..host
                });
            }
        }
    }
    let configured =
        directories(registries, registry).find_map(|directory| read(&directory).transpose());
    let mut configured = configured
        .transpose()
        .map_err(|why| problems.push(why))
        .ok()
        .flatten()
        .unwrap_or_default();
    for host in &mut configured {
        // As containerd: TLS settings beside `http://` mean that TLS is tried first.
        host.may_be_tls = host.is_http && host.has_tls_settings() && host.address.contains(':');
    }
    let mut server = configured.pop().unwrap_or_default();
    if server.address.is_empty() {
        server.address = if registry == "docker.io" {
            "registry-1.docker.io"
        } else {
            registry
        }
        .to_owned();
        add_certificates(&mut server, registry);
        server.choose_scheme(registries);
    }
    hosts.extend(configured);
    hosts.push(server);
    (hosts, problems)
}

/// Returns the directories that may configure the host, in order of precedence.
fn directories(registries: &Registries, host: &str) -> impl Iterator<Item = PathBuf> {
    let escaped = host
        .rsplit_once(':')
        .map(|(name, port)| format!("{name}_{port}_"));
    let names: Vec<String> = escaped
        .into_iter()
        .chain([host.to_owned(), "_default".to_owned()])
        .collect();
    registries
        .config_dirs
        .iter()
        .flat_map(move |root| names.clone().into_iter().map(|name| root.join(name)))
}

fn read(directory: &Path) -> Result<Option<Vec<Host>>, String> {
    let file = directory.join("hosts.toml");
    let hosts = match keelson_formats::text::read(&file) {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => Err(error.to_string()),
        Ok(text) => hosts_toml::parse(&text, directory),
    };
    hosts
        .map(Some)
        .map_err(|why| format!("{} is ignored: {why}", file.display()))
}

fn is_loopback(address: &str) -> bool {
    let name = match address.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => address,
    };
    let name = keelson_formats::host::without_brackets(name);
    name == "localhost"
        || name
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(registry: &str, registries: &Registries) -> Vec<String> {
        find(registry, registries).0.iter().map(Host::url).collect()
    }

    #[test]
    fn loopback_and_the_listed_are_spoken_to_in_http() {
        let registries = Registries {
            insecure: vec!["lan:5000".into()],
            ..Registries::default()
        };
        for host in [
            "localhost:5000",
            "127.0.0.1:5000",
            "127.9.9.9",
            "[::1]:5000",
            "lan:5000",
        ] {
            assert_eq!(urls(host, &registries), [format!("http://{host}/v2")]);
        }
        for host in ["lan:5001", "10.0.0.1:5000", "localhost.example.com"] {
            assert_eq!(urls(host, &registries), [format!("https://{host}/v2")]);
        }
    }

    #[test]
    fn flags_come_before_files_and_a_registrys_file_before_the_default() {
        let root = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("_default/hosts.toml", "[host.'http://shared']"),
            ("lan_5000_/hosts.toml", "server = 'http://own'"),
            ("broken/hosts.toml", "server = "),
            ("docker.io/ca.crt", ""),
            ("docker.io/me.cert", ""),
            ("docker.io/me.key", ""),
        ] {
            let file = root.path().join(file);
            std::fs::create_dir_all(file.parent().expect("a directory")).expect("made");
            std::fs::write(file, text).expect("written");
        }
        let registries = Registries {
            mirrors: [("docker.io".to_owned(), vec!["flag:5000/cache".to_owned()])].into(),
            config_dirs: vec![root.path().to_owned()],
            ..Registries::default()
        };
        let wanted = [
            "https://flag:5000/cache/v2",
            "http://shared/v2",
            "https://registry-1.docker.io/v2",
        ];
        assert_eq!(urls("docker.io", &registries), wanted);
        let server = find("docker.io", &registries)
            .0
            .pop()
            .expect("the registry");
        assert!(server.ca[0].ends_with("ca.crt") && server.client[0].key.ends_with("me.key"));
        assert_eq!(urls("lan:5000", &registries), ["http://own/v2"]);
        let (hosts, problems) = find("broken", &registries);
        assert!(
            hosts.len() == 1 && problems[0].contains("broken/hosts.toml is ignored: line 1"),
            "{problems:?}"
        );
    }
}
