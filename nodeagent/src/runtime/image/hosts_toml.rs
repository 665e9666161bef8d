//! `certs.d/HOST/hosts.toml`, by which administrators tell containerd how a registry is reached.
//! <https://github.com/containerd/containerd/blob/main/docs/hosts.md>
//!
//! Read are the scheme and host of each place, `capabilities`, `ca` and `skip_verify`. What else stands there (headers, client
//! certificates) is passed over, as are places with a path of their own.

use std::path::{Path, PathBuf};

/// Where a registry, or a mirror of it, answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// `host[:port]`
    pub host: String,
    pub is_http: bool,
    /// Nobody has said which protocol it speaks.
    pub is_guessed: bool,
    pub skip_verify: bool,
    pub ca: Vec<PathBuf>,
    /// It may not say what a tag stands for, or hands out nothing.
    pub is_limited: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hosts {
    /// In order.
    pub mirrors: Vec<Place>,
    /// The registry itself, where the file says more of it than its name. Without a host, it is where its name says.
    pub server: Option<Place>,
}

/// Of the first of `directories` that knows the registry; `_default` is for all that have no file.
pub fn find(directories: &[PathBuf], registry: &str) -> Hosts {
    let with_port = registry.replace(':', "_") + "_";
    let names = [registry, with_port.as_str(), "_default"];
    let files = directories.iter().flat_map(|directory| names.map(|name| directory.join(name).join("hosts.toml")));
    for file in files {
        if let Ok(text) = std::fs::read_to_string(&file) {
            return parse(&text, file.parent().unwrap_or(Path::new("/")));
        }
    }
    Hosts::default()
}

/// `home` is where relative names of files begin.
fn parse(text: &str, home: &Path) -> Hosts {
    let mut hosts = Hosts::default();
    // `None`: a table that says nothing to us.
    let mut place: Option<&mut Place> = None;
    let mut is_top = true;
    for statement in statements(text) {
        if let Some(table) = statement.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            is_top = false;
            let name = table.trim().strip_prefix("host.").and_then(|name| unquoted(name.trim()));
            place = match name.and_then(of_url) {
                Some(found) => {
                    hosts.mirrors.push(found);
                    hosts.mirrors.last_mut()
                }
                None => None,
            };
            continue;
        }
        let Some((key, value)) = statement.split_once('=') else { continue };
        let (key, value) = (key.trim(), value.trim());
        if is_top && matches!(key, "server" | "ca" | "skip_verify") {
            place = Some(hosts.server.get_or_insert_default());
        }
        let Some(place) = &mut place else { continue };
        match key {
            "server" if is_top => {
                let named = unquoted(value).and_then(of_url).unwrap_or_default();
                (place.host, place.is_http) = (named.host, named.is_http);
            }
            "skip_verify" => place.skip_verify = value == "true",
            "ca" => place.ca = strings(value).into_iter().map(|file| home.join(file)).collect(),
            "capabilities" => {
                let all = strings(value);
                place.is_limited = !["pull", "resolve"].iter().all(|one| all.iter().any(|known| known == one));
            }
            _ => {}
        }
    }
    hosts.mirrors.retain(|place| !place.is_limited);
    hosts
}

/// One a line, without comments; a list may go over several.
fn statements(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut is_open = false;
    for line in text.lines() {
        let line = without_comment(line).trim();
        if line.is_empty() {
            continue;
        }
        match found.last_mut().filter(|_| is_open) {
            Some(last) => {
                last.push(' ');
                last.push_str(line);
            }
            None => found.push(line.to_owned()),
        }
        let last = found.last().map(String::as_str).unwrap_or_default();
        is_open = last
            .split_once('=')
            .is_some_and(|(_, value)| value.trim_start().starts_with('[') && !value.trim_end().ends_with(']'));
    }
    found
}

fn without_comment(line: &str) -> &str {
    let mut quote = None;
    for (place, letter) in line.char_indices() {
        match (quote, letter) {
            (None, '#') => return &line[..place],
            (None, '"' | '\'') => quote = Some(letter),
            (Some(open), letter) if open == letter => quote = None,
            _ => {}
        }
    }
    line
}

fn unquoted(text: &str) -> Option<&str> {
    ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote))
}

fn strings(value: &str) -> Vec<&str> {
    let list = value.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(value);
    list.split(',').filter_map(|item| unquoted(item.trim())).collect()
}

fn of_url(url: &str) -> Option<Place> {
    let (is_http, rest) = match url.split_once("://") {
        Some(("http", rest)) => (true, rest),
        Some(("https", rest)) => (false, rest),
        Some(_) => return None,
        None => (false, url),
    };
    let host = rest.trim_end_matches('/');
    (!host.is_empty() && !host.contains('/')).then(|| Place { host: host.to_owned(), is_http, ..Place::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_are_read_as_containerd_reads_them() {
        let text = r#"
            server = "https://registry-1.docker.io"   # the registry itself

            [host."http://mirror:5000"]
              capabilities = ["pull",
                              "resolve"]
              skip_verify = true
              ca = ["own.pem", "/etc/other.pem"]
              [host."http://mirror:5000".header]
                x-token = "a#b"
            [host."https://push.only"]
              capabilities = ["push"]
            [host.'https://plain']
            [host."https://has.a/path"]
              skip_verify = true
        "#;
        let hosts = parse(text, Path::new("/certs"));
        let names = |places: &[Place]| places.iter().map(|place| place.host.clone()).collect::<Vec<_>>();
        assert_eq!(names(&hosts.mirrors), ["mirror:5000", "plain"]);
        let mirror = &hosts.mirrors[0];
        assert!(mirror.is_http && mirror.skip_verify);
        assert_eq!(mirror.ca, [Path::new("/certs/own.pem"), Path::new("/etc/other.pem")]);
        assert_eq!(hosts.server.map(|place| (place.host, place.is_http)), Some(("registry-1.docker.io".into(), false)));
    }

    #[test]
    fn whatever_a_file_holds_is_read_to_its_end() {
        let pieces = ["[", "]", "\"", "'", "=", "host.", "server", "#", "\n", " ", ",", "http://a", "ca", "ü"];
        let mut seed: u64 = 7;
        for _ in 0..2000 {
            let mut text = String::new();
            for _ in 0..12 {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                text.push_str(pieces[(seed >> 33) as usize % pieces.len()]);
            }
            let _ = parse(&text, Path::new("/"));
        }
    }

    #[test]
    fn the_file_of_a_registry_comes_before_everybodys() {
        let directory = tempfile::tempdir().expect("a directory");
        for (name, host) in [("_default", "everybodys"), ("127.0.0.1:5000", "own")] {
            let home = directory.path().join(name);
            std::fs::create_dir(&home).expect("made");
            std::fs::write(home.join("hosts.toml"), format!("server = \"http://{host}\"\n")).expect("written");
        }
        let directories = [directory.path().to_owned()];
        for (registry, host) in [("127.0.0.1:5000", "own"), ("docker.io", "everybodys")] {
            assert_eq!(find(&directories, registry).server.map(|place| place.host), Some(host.to_owned()));
        }
    }
}
