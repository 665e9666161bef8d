//! The machine's log files, below one directory.

use std::path::Path;

use futures::TryStreamExt as _;
use http::{Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use nodeagent_host::percent::escape;
use nodeagent_host::untrusted::Handle;
use tokio_util::io::ReaderStream;
use tonic::body::Body;

use super::{PLAIN, text};

const HTML: &str = "text/html; charset=utf-8";
/// The most entries that a directory listing shows.
const LISTED: usize = 10_000;

/// `path` as it stands in the request, after `/logs`.
pub async fn respond(root: &Path, path: &str) -> Response<Body> {
    let missing = || text(StatusCode::NOT_FOUND, PLAIN, "404 page not found\n");
    let root = root.to_owned();
    let wanted = decode(path.trim_start_matches('/'));
    let found = keelson_process::spawn_blocking(move || find(&root, &wanted?)).await;
    match found.ok().flatten() {
        None => missing(),
        Some(Found::Directory(names)) => {
            let line = |name: &String| {
                let shown = name
                    .replace('&', "&amp;")
                    .replace('<', "&lt;")
                    .replace('>', "&gt;");
                format!("<a href=\"{}\">{shown}</a>\n", escape(name))
            };
            let lines: String = names.iter().map(line).collect();
            text(
                StatusCode::OK,
                HTML,
                format!("<!doctype html>\n<pre>\n{lines}</pre>\n"),
            )
        }
        Some(Found::File(file)) => {
            let content = ReaderStream::new(tokio::fs::File::from_std(file));
            let mut response = text(StatusCode::OK, PLAIN, "");
            *response.body_mut() = Body::new(StreamBody::new(content.map_ok(Frame::data)));
            response
        }
    }
}

enum Found {
    Directory(Vec<String>),
    File(std::fs::File),
}

/// Links count as what they lead to, which has to lie below the root too.
fn find(root: &Path, wanted: &str) -> Option<Found> {
    let root = root.canonicalize().ok()?;
    let path = root
        .join(wanted.trim_start_matches('/'))
        .canonicalize()
        .ok()?;
    if !path.starts_with(&root) {
        return None;
    }
    let found = Handle::open_without_symlinks(&path).ok()?;
    if !found.metadata().is_dir() {
        return found.reader().ok().map(Found::File);
    }
    let entries = std::fs::read_dir(found.path()).ok()?.flatten().take(LISTED);
    let mut names: Vec<String> = entries
        .map(|entry| {
            let slash = if entry.path().is_dir() { "/" } else { "" };
            entry.file_name().to_string_lossy().into_owned() + slash
        })
        .collect();
    names.sort();
    Some(Found::Directory(names))
}

fn decode(path: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        rest = after;
        if first != b'%' {
            bytes.push(first);
            continue;
        }
        let (digits, after) = rest.split_at_checked(2)?;
        bytes.push(hex::decode(digits).ok()?[0]);
        rest = after;
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_lies_below_the_root_is_found() {
        let directory = tempfile::tempdir().expect("a directory");
        let (root, beside) = (
            directory.path().join("log"),
            directory.path().join("secret"),
        );
        std::fs::create_dir_all(root.join("pods")).expect("made");
        std::fs::write(root.join("a b"), "x").expect("written");
        std::fs::write(&beside, "x").expect("written");
        std::os::unix::fs::symlink(&beside, root.join("out")).expect("linked");
        let names = |wanted: &str| match find(&root, wanted) {
            Some(Found::Directory(names)) => names.join(" "),
            Some(Found::File(_)) => "a file".to_owned(),
            None => "nothing".to_owned(),
        };
        assert_eq!(names(""), "a b out pods/");
        assert_eq!(names(&decode("a%20b").expect("decoded")), "a file");
        for wanted in [
            "out",
            "../secret",
            "pods/../../secret",
            "/../secret",
            "none",
        ] {
            assert_eq!(names(wanted), "nothing", "{wanted}");
        }
        assert_eq!(decode("%2"), None);
        assert_eq!(escape("a b/"), "a%20b/");
    }
}
