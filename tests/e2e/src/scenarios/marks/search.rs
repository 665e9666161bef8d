//! Finds a mark, however it is encoded.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_harness::{Result, run};

use super::{ADMIN, SECRET, World, get};

/// Files that may hold the value of a Secret, by a part of their paths. docs/reference/security.md
/// has the same list.
const MAY_HOLD: [&str; 3] = ["/manifests/", "/containerd/", "/volumes/"];

#[derive(Clone, Copy)]
pub struct Mark(pub &'static str);

impl Mark {
    /// Plain, in hexadecimal, as lists of bytes, and in base64 at each of the three offsets.
    fn spellings(self) -> Vec<String> {
        // A message may be cut short.
        let part = &self.0[..12];
        let hexadecimal: String = part.bytes().map(|byte| format!("{byte:02x}")).collect();
        let numbers: Vec<String> = part.bytes().map(|byte| byte.to_string()).collect();
        let mut all = vec![
            part.to_owned(),
            part.to_lowercase(),
            hexadecimal.to_uppercase(),
            hexadecimal,
        ];
        all.extend([", ", ",", " "].map(|separator| numbers.join(separator)));
        all.extend((0..3).map(|offset| STANDARD.encode(&self.0[offset..offset + 12])));
        all
    }

    pub fn is_in(self, text: &str) -> bool {
        self.spellings()
            .iter()
            .any(|spelling| text.contains(spelling))
    }

    #[track_caller]
    pub fn is_not_in(self, what: &str, text: &str) {
        let found = text.lines().find(|line| self.is_in(line));
        assert!(
            found.is_none(),
            "{} is in {what}: {}",
            self.0,
            found.unwrap_or_default()
        );
    }
}

pub fn everywhere(world: &World) -> Result<()> {
    let (api, root) = (
        world.kubectl()?.api,
        world.cluster.root().display().to_string(),
    );
    assert!(
        SECRET.is_in(&get(&api, ADMIN, "/api/v1/secrets")?),
        "the search misses base64"
    );
    for path in [
        "/api/v1/pods",
        "/api/v1/events",
        "/api/v1/nodes",
        "/metrics",
        "/keelson/v1/history?all=true&limit=10000",
    ] {
        let response = get(&api, ADMIN, path)?;
        assert!(response.starts_with("200"), "{path}: {response}");
        SECRET.is_not_in(path, &response);
    }
    let archive = format!("{root}/support.tar.gz");
    world
        .cluster
        .keelson("support", std::slice::from_ref(&archive))?;
    let text = run(
        "tar",
        &["--extract", "--to-stdout", "--file", &archive],
        None,
    )?
    .stdout;
    assert!(
        text.contains("a manifest is not applied"),
        "the archive lacks the supervisor's log"
    );
    SECRET.is_not_in("the support archive", &text);

    let audit = std::fs::read_to_string(format!("{root}/var/log/keelson/audit.log"))?;
    assert!(
        audit.contains(r#""password":"(hidden)""#) && audit.contains("/ours/secrets/marked"),
        "nothing is audited"
    );
    let mut words = Vec::from([
        &*root,
        "-xdev",
        "-type",
        "f",
        "-exec",
        "grep",
        "--files-with-matches",
        "--fixed-strings",
    ]);
    let spellings = SECRET.spellings();
    words.extend(
        spellings
            .iter()
            .flat_map(|spelling| ["-e", spelling])
            .chain(["{}", "+"]),
    );
    let files = run("find", &words, None)?.stdout;
    assert!(
        files.contains("/manifests/"),
        "the search misses files: {files}"
    );
    let is_allowed = |file: &&str| {
        !file.contains("/var/log/") && MAY_HOLD.iter().any(|part| file.contains(part))
    };
    let others: Vec<&str> = files.lines().filter(|file| !is_allowed(file)).collect();
    assert!(others.is_empty(), "{} is in {others:#?}", SECRET.0);
    Ok(())
}
