//! `certs.d/HOST/hosts.toml`, by which administrators tell containerd how a registry is reached.
//! <https://github.com/containerd/containerd/blob/main/docs/hosts.md>

use std::path::{Path, PathBuf};

use http::{HeaderName, HeaderValue};
use keelson_formats::durations;
use toml::{Table, Value};

use super::host::{ClientCertificate, Host};

/// The mirrors in the file's order, and last the registry itself. That one has no address unless
/// the file names a `server`. `directory` is where relative paths begin.
pub fn parse(text: &str, directory: &Path) -> Result<Vec<Host>, String> {
    let mut top: Table = text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(0, |span| {
            text.bytes()
                .take(span.start)
                .filter(|byte| *byte == b'\n')
                .count()
        });
        // Not the error's own text, which quotes the line: that may hold a token.
        format!("line {}: {}", line + 1, error.message())
    })?;
    let mut hosts = Vec::new();
    for (url, settings) in top
        .get("host")
        .map(|mirrors| table(mirrors, "host"))
        .transpose()?
        .into_iter()
        .flatten()
    {
        let mirror = table(settings, url).and_then(|settings| host(url, settings, directory));
        hosts.push(Host {
            is_mirror: true,
            ..mirror.map_err(|why| format!("host {url:?}: {why}"))?
        });
    }
    top.retain(|key, _| key != "host");
    let server = top.remove("server");
    hosts.push(host(
        server
            .as_ref()
            .map_or(Ok(""), |server| string(server, "server"))?,
        &top,
        directory,
    )?);
    Ok(hosts)
}

fn host(url: &str, settings: &Table, directory: &Path) -> Result<Host, String> {
    let override_path = settings
        .get("override_path")
        .map_or(Ok(false), |value| boolean(value, "override_path"))?;
    let mut host = if url.is_empty() {
        Host::default()
    } else {
        Host::at(url, override_path)?
    };
    for (key, value) in settings {
        match key.to_lowercase().as_str() {
            "override_path" => {}
            "skip_verify" => host.skip_verify = boolean(value, key)?,
            "ca" => {
                host.ca = strings(value, key)?
                    .into_iter()
                    .map(|file| directory.join(file))
                    .collect()
            }
            "client" => {
                host.client = list(value)
                    .iter()
                    .map(|pair| client(pair, directory))
                    .collect::<Result<_, _>>()?
            }
            "dial_timeout" => host.dial_timeout = durations::parse(string(value, key)?)?,
            "capabilities" => {
                let all: Vec<String> = strings(value, key)?
                    .into_iter()
                    .map(str::to_lowercase)
                    .collect();
                let is_known = |name: &&String| {
                    ["pull", "resolve", "push", "referrers"].contains(&name.as_str())
                };
                if let Some(unknown) = all.iter().find(|name| !is_known(name)) {
                    return Err(format!("unknown capability {unknown:?}"));
                }
                let has = |wanted: &str| all.is_empty() || all.iter().any(|name| name == wanted);
                (host.can_pull, host.can_resolve) = (has("pull"), has("resolve"));
            }
            "header" => {
                for (name, values) in table(value, key)? {
                    for value in strings(values, name)? {
                        let header = HeaderName::try_from(name)
                            .ok()
                            .zip(HeaderValue::try_from(value).ok());
                        let (name, value) = header
                            .ok_or_else(|| format!("header {name:?} is not valid in HTTP"))?;
                        host.headers.append(name, value);
                    }
                }
            }
            _ => {
                tracing::warn!(directory = %directory.display(), key, "hosts.toml has an unknown key, which is ignored")
            }
        }
    }
    Ok(host)
}

/// One file with a certificate and its key, or a pair of files.
fn client(value: &Value, directory: &Path) -> Result<ClientCertificate, String> {
    let files: Vec<PathBuf> = strings(value, "client")?
        .into_iter()
        .map(|file| directory.join(file))
        .collect();
    match (value.is_str(), files.as_slice()) {
        (true, [both]) => Ok(ClientCertificate {
            certificate: both.clone(),
            key: both.clone(),
        }),
        (false, [certificate, key]) => {
            // containerd's documentation writes a missing key as "".
            let key = if key == directory { certificate } else { key };
            Ok(ClientCertificate {
                certificate: certificate.clone(),
                key: key.clone(),
            })
        }
        _ => Err("client must be a file, or a list of [certificate, key] pairs".to_owned()),
    }
}

fn list(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

fn strings<'a>(value: &'a Value, key: &str) -> Result<Vec<&'a str>, String> {
    list(value).iter().map(|value| string(value, key)).collect()
}

fn string<'a>(value: &'a Value, key: &str) -> Result<&'a str, String> {
    value
        .as_str()
        .ok_or_else(|| format!("{key} must be a string"))
}

fn boolean(value: &Value, key: &str) -> Result<bool, String> {
    value
        .as_bool()
        .ok_or_else(|| format!("{key} must be true or false"))
}

fn table<'a>(value: &'a Value, key: &str) -> Result<&'a Table, String> {
    value
        .as_table()
        .ok_or_else(|| format!("{key} must be a table"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_read_as_containerd_reads_them() {
        let text = r#"
            server = "https://registry-1.docker.io"   # the registry itself

            [host."http://mirror:5000"]
              capabilities = ["pull",
                              "Resolve"]
              skip_verify = true
              ca = ["own.pem", "/etc/other.pem"]
              client = [["a.cert", "a.key"], ["b.pem", ""], "c.pem"]
              dial_timeout = "1s"
              [host."http://mirror:5000".header]
                x-token = "a#b"
                x-list = ["1", "2"]
            [host."https://blobs.only"]
              capabilities = ["pull"]
            [host.'plain']
            [host."https://has.a/path/"]
            [host."https://cache/v2/project"]
              override_path = true
        "#;
        for text in [text.to_owned(), text.replace('\n', "\r\n")] {
            let hosts = parse(&text, Path::new("/certs")).expect("valid");
            let urls: Vec<String> = hosts.iter().map(Host::url).collect();
            let mirrors = "http://mirror:5000/v2 https://blobs.only/v2 https://plain/v2 https://has.a/path/v2";
            assert_eq!(
                urls.join(" "),
                format!("{mirrors} https://cache/v2/project https://registry-1.docker.io/v2")
            );
            let mirror = &hosts[0];
            assert!(
                mirror.skip_verify && mirror.can_resolve && mirror.is_mirror && !hosts[5].is_mirror
            );
            assert_eq!(
                mirror.ca,
                [Path::new("/certs/own.pem"), Path::new("/etc/other.pem")]
            );
            let keys: Vec<_> = mirror
                .client
                .iter()
                .map(|client| client.key.display().to_string())
                .collect();
            assert_eq!(keys, ["/certs/a.key", "/certs/b.pem", "/certs/c.pem"]);
            assert_eq!(
                (mirror.headers.len(), mirror.dial_timeout.as_secs()),
                (3, 1)
            );
            assert!(hosts[1].can_pull && !hosts[1].can_resolve);
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, wanted) in [
            ("\n[host.\"a\"\n", "line 2: "),
            (
                "[host.a]\ncapabilities = ['pul']",
                "host \"a\": unknown capability \"pul\"",
            ),
            ("skip_verify = 'true'", "skip_verify must be true or false"),
            ("server = 'ftp://a'", "\"ftp://a\" is not"),
        ] {
            let error = parse(text, Path::new("/")).expect_err(text);
            assert!(error.starts_with(wanted), "{error}");
        }
    }

    #[test]
    fn whatever_a_file_holds_is_read_to_its_end() {
        let pieces = [
            "[", "]", "\"", "'", "=", "host.", "server", "#", "\n", " ", ",", "http://a", "ca", "ü",
        ];
        let mut seed: u64 = 7;
        for _ in 0..2000 {
            let mut text = String::new();
            for _ in 0..12 {
                seed = seed
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                text.push_str(pieces[(seed >> 33) as usize % pieces.len()]);
            }
            let ends_with_the_registry =
                |hosts: Vec<Host>| hosts.last().is_some_and(|host| !host.is_mirror);
            assert!(
                parse(&text, Path::new("/")).map_or(true, ends_with_the_registry),
                "{text}"
            );
        }
    }
}
