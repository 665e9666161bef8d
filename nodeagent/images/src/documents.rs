//! Indexes, manifests and configs, as far as a node needs to understand them.

use nodeagent_containerd::Error;

use super::platform::Platform;
use crate::registries::go_json::Field;

pub const INDEX_TYPES: [&str; 2] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
pub const MANIFEST_TYPES: [&str; 2] = [
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];
/// Indexes and manifests that are read to find one image.
const MAX_DOCUMENTS: usize = 16;

#[derive(Clone, Debug, Default)]
pub struct Descriptor {
    pub media_type: String,
    pub digest: String,
    pub size: i64,
    pub platform: Option<Platform>,
}

impl Descriptor {
    fn read(object: &Field<'_>) -> serde_json::Result<Descriptor> {
        let [media_type, digest, size, platform] =
            object.fields(["mediatype", "digest", "size", "platform"])?;
        let [os, architecture, variant] = platform.fields(["os", "architecture", "variant"])?;
        let stated = Platform {
            os: os.value()?,
            architecture: architecture.value()?,
            variant: variant.value()?,
        };
        Ok(Descriptor {
            media_type: media_type.value()?,
            digest: digest.value()?,
            size: size.value()?,
            platform: platform.is_present().then_some(stated),
        })
    }
}

/// An index or a manifest: which fields there are says which.
#[derive(Clone, Debug, Default)]
pub struct Manifest {
    media_type: String,
    manifests: Vec<Descriptor>,
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

impl Manifest {
    pub fn parse(digest: &str, document: &[u8]) -> Result<Manifest, Error> {
        let text = keelson_formats::text::decode_lossy(document);
        let read = || -> serde_json::Result<Manifest> {
            let [media_type, manifests, config, layers] =
                Field::document(&text)?.fields(["mediatype", "manifests", "config", "layers"])?;
            Ok(Manifest {
                media_type: media_type.value()?,
                manifests: manifests.list(Descriptor::read)?,
                config: Descriptor::read(&config)?,
                layers: layers.list(Descriptor::read)?,
            })
        };
        let invalid =
            |why: &dyn std::fmt::Display| Error::InvalidSpec(format!("manifest {digest}: {why}"));
        match read().map_err(|error| invalid(&error))? {
            manifest if !manifest.is_index() && manifest.config.digest.is_empty() => Err(invalid(
                &"it names no config; if it is of Docker's schema 1, push the image again",
            )),
            manifest => Ok(manifest),
        }
    }

    pub fn is_index(&self) -> bool {
        !self.manifests.is_empty() || INDEX_TYPES.contains(&self.media_type.as_str())
    }

    pub fn media_type(&self) -> &str {
        match (self.media_type.as_str(), self.is_index()) {
            ("", true) => INDEX_TYPES[0],
            ("", false) => MANIFEST_TYPES[0],
            (stated, _) => stated,
        }
    }

    /// The digests of the entries that may hold an image for this machine, the best first. Those
    /// that name no platform come last.
    fn candidates(&self) -> impl DoubleEndedIterator<Item = &str> {
        let preference = |entry: &Descriptor| {
            entry
                .platform
                .as_ref()
                .map_or(Some(usize::MAX), Platform::preference)
        };
        let mut entries: Vec<_> = self
            .manifests
            .iter()
            .filter_map(|entry| Some((preference(entry)?, entry)))
            .collect();
        entries.sort_by_key(|(preference, _)| *preference);
        entries
            .into_iter()
            .map(|(_, entry)| entry.digest.as_str())
            .take(MAX_DOCUMENTS)
    }
}

pub struct Document {
    pub digest: String,
    pub content: Vec<u8>,
    pub parsed: Manifest,
}

/// Finds this machine's manifest below indexes, which may be nested. The caller fetches each
/// document that it asks for.
pub struct Search {
    /// Digests with their depths, the next one last.
    pending: Vec<(String, usize)>,
    left: usize,
    /// From the top down to the document that was read last.
    pub chain: Vec<Document>,
}

impl Search {
    pub fn new(digest: &str) -> Search {
        Search {
            pending: vec![(digest.to_owned(), 0)],
            left: MAX_DOCUMENTS,
            chain: Vec::new(),
        }
    }

    /// The document to fetch; `None` when the image has nothing for this machine.
    pub fn next_digest(&mut self) -> Option<String> {
        self.left = self.left.checked_sub(1)?;
        let (digest, depth) = self.pending.pop()?;
        self.chain.truncate(depth);
        Some(digest)
    }

    /// Takes in the document that was asked for. Returns it if it is the manifest.
    pub fn read(&mut self, digest: String, content: Vec<u8>) -> Result<Option<Manifest>, Error> {
        let parsed = Manifest::parse(&digest, &content)?;
        let depth = self.chain.len() + 1;
        self.pending.extend(
            parsed
                .candidates()
                .collect::<Vec<_>>()
                .into_iter()
                .rev()
                .map(|one| (one.to_owned(), depth)),
        );
        let found = (!parsed.is_index()).then(|| parsed.clone());
        self.chain.push(Document {
            digest,
            content,
            parsed,
        });
        Ok(found)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Config {
    pub execution: Execution,
    pub diff_ids: Vec<String>,
}

/// How the image wants to be run.
#[derive(Clone, Debug, Default)]
pub struct Execution {
    pub user: String,
    pub env: Vec<String>,
    pub entrypoint: Vec<String>,
    pub cmd: Vec<String>,
    pub working_dir: String,
    pub stop_signal: String,
    /// The paths that it declares as volumes, in order.
    pub volumes: Vec<String>,
}

impl Config {
    pub fn parse(digest: &str, document: &[u8]) -> Result<Config, Error> {
        Config::read(&keelson_formats::text::decode_lossy(document))
            .map_err(|error| Error::InvalidSpec(format!("image config {digest}: {error}")))
    }

    fn read(text: &str) -> serde_json::Result<Config> {
        let [config, rootfs] = Field::document(text)?.fields(["config", "rootfs"])?;
        let [diff_ids] = rootfs.fields(["diff_ids"])?;
        let [
            user,
            env,
            entrypoint,
            cmd,
            working_dir,
            stop_signal,
            declared,
        ] = config.fields([
            "user",
            "env",
            "entrypoint",
            "cmd",
            "workingdir",
            "stopsignal",
            "volumes",
        ])?;
        let mut volumes = Vec::new();
        declared.for_each_entry(|path, _| volumes.push(path))?;
        volumes.sort();
        volumes.dedup();
        let execution = Execution {
            user: user.value()?,
            env: env.list(Field::value)?,
            entrypoint: entrypoint.list(Field::value)?,
            cmd: cmd.list(Field::value)?,
            working_dir: working_dir.value()?,
            stop_signal: stop_signal.value()?,
            volumes,
        };
        Ok(Config {
            execution,
            diff_ids: diff_ids.list(Field::value)?,
        })
    }
}

impl Execution {
    /// About as many bytes as it takes in memory.
    pub fn weight(&self) -> usize {
        let lists = [&self.env, &self.entrypoint, &self.cmd, &self.volumes]
            .into_iter()
            .flatten();
        lists
            .chain([&self.user, &self.working_dir, &self.stop_signal])
            .map(|text| size_of::<String>() + text.len())
            .sum()
    }
}

/// Names of the snapshots that layers add up to; the last is the image's own.
/// <https://github.com/opencontainers/image-spec/blob/main/config.md#layer-chainid>
pub fn chain_ids(diff_ids: &[String]) -> Vec<String> {
    use sha2::Digest;
    let mut chain: Vec<String> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        let next = match chain.last() {
            None => diff_id.clone(),
            Some(parent) => format!(
                "sha256:{}",
                hex::encode(sha2::Sha256::digest(format!("{parent} {diff_id}")))
            ),
        };
        chain.push(next);
    }
    chain
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_machines_manifest_is_found_below_nested_indexes() {
        let own = if std::env::consts::ARCH == "aarch64" {
            "arm64"
        } else {
            "amd64"
        };
        let entry = |digest: &str, os: &str, architecture: &str, variant: &str| json!({ "digest": digest, "platform": { "os": os, "architecture": architecture, "variant": variant } });
        let documents = json!({
            "top": { "manifests": [{ "digest": "foreign", "platform": null }, { "digest": "nested" }], "layers": null },
            "foreign": { "manifests": [entry("s", "linux", "s390x", ""), entry("w", "windows", own, "")] },
            "nested": { "Manifests": [entry("v", "linux", own, "v9"), entry("image", "linux", own, "")] },
            "image": { "config": { "digest": "config" }, "manifests": null },
            "circle": { "manifests": [{ "digest": "circle" }] },
        });
        let found = |top: &str| {
            let mut search = Search::new(top);
            while let Some(digest) = search.next_digest() {
                let content = documents[&digest].to_string().into_bytes();
                if search.read(digest, content).expect("a document").is_some() {
                    return search
                        .chain
                        .into_iter()
                        .map(|document| document.digest)
                        .collect();
                }
            }
            Vec::new()
        };
        assert_eq!(found("top"), ["top", "nested", "image"]);
        assert!(found("foreign").is_empty() && found("circle").is_empty());
    }

    #[test]
    fn configs_are_read_as_go_reads_them() {
        for text in [
            r#"{"config":{"User":"1000","Env":null,"Cmd":["/x"],"WorkingDir":null,"Volumes":null},"rootfs":null}"#,
            r#"{"Config":{"user":"1000","CMD":["/x"],"env":[],"Labels":{"user":"0"}},"history":[{"comment":"\ud800"}]}"#,
            r#"{"config":{"User":"0","uſer":"1000","User":null},"CONFIG":{"cmd":["/x"]},"config":null}"#,
        ] {
            let execution = Config::parse("c", text.as_bytes()).expect(text).execution;
            assert_eq!(
                (execution.user.as_str(), execution.cmd),
                ("1000", vec!["/x".to_owned()]),
                "{text}"
            );
            assert!(execution.env.is_empty());
        }
        assert!(
            Config::parse("c", br#"{"config":{"User":1000}}"#).is_err(),
            "never root instead"
        );
    }

    #[test]
    fn a_chain_starts_with_its_first_layer() {
        let chain = chain_ids(&["sha256:a".into(), "sha256:b".into()]);
        assert_eq!(chain[0], "sha256:a");
        assert_eq!(chain[1].len(), "sha256:".len() + 64);
        assert!(chain_ids(&[]).is_empty());
    }
}
