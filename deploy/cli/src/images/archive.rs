//! Finds the images in a tar of an OCI layout or of `docker save`. Nothing is extracted, so the
//! archive's paths are only keys.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _, SeekFrom, Take};

use keelson_pushed_images::protocol::CHUNK_BYTES;
use keelson_pushed_images::{
    Blob, Digest, Hasher, MAX_DOCUMENT_BYTES, MAX_DOCUMENTS, pushed_name, typed_name,
};
use keelson_terminal::{Error, Result};
use serde::Deserialize;
use serde_json::{Value, json};

const MAX_ENTRIES: usize = 100_000;
const MEDIA_TYPE: &str = "application/vnd.oci.image";
const NAME_ANNOTATIONS: [&str; 2] = [
    "io.containerd.image.name",
    "org.opencontainers.image.ref.name",
];

pub struct Archive {
    file: File,
    entries: HashMap<String, Extent>,
    /// The manifests and indexes that were written here.
    documents: HashMap<Digest, Vec<u8>>,
    /// Each name, with its index or manifest.
    pub images: Vec<(String, Blob)>,
}

#[derive(Clone, Copy)]
struct Extent {
    start: u64,
    size: u64,
}

/// An entry of the `manifest.json` of `docker save`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

/// Each image with its names.
type Found = Vec<(Blob, Vec<String>)>;

impl Archive {
    /// `name` replaces the names of the archive's only image.
    pub fn read(file: File, name: Option<String>) -> Result<Archive> {
        let entries = list(&file)
            .map_err(|_| Error::new("this is no whole tar of `docker save` or of an OCI layout"))?;
        let mut archive = Archive {
            file,
            entries,
            documents: HashMap::new(),
            images: Vec::new(),
        };
        let found = if archive.entries.contains_key("index.json") {
            archive.of_layout()
        } else {
            archive.of_docker()
        };
        let mut found = found.map_err(|error| Error::tried("read the archive", error))?;
        if let Some(name) = name {
            found.dedup_by(|a, b| a.0 == b.0);
            let [(_, names)] = &mut found[..] else {
                return Err(Error::new(format!(
                    "--name needs an archive of one image, and this has {}",
                    found.len()
                )));
            };
            *names = vec![name];
        }
        for (top, names) in found {
            for name in names {
                archive
                    .images
                    .push((pushed_name(&name).map_err(Error::new)?, top.clone()));
            }
        }
        if archive.images.is_empty() {
            return Err(Error::new("the archive names no image")
                .hint("give --name, such as example.org/web:1"));
        }
        Ok(archive)
    }

    /// Gives the images that Podman has named `localhost/NAME` the name `NAME` too, unless the
    /// archive has that.
    pub fn add_typed_names(&mut self) {
        let typed = self
            .images
            .iter()
            .filter_map(|(name, top)| Some((typed_name(name)?, top.clone())));
        let new = Vec::from_iter(
            typed.filter(|(typed, _)| self.images.iter().all(|(name, _)| name != typed)),
        );
        self.images.extend(new);
    }

    pub fn chunk(&self, blob: &Blob, offset: u64) -> Result<Vec<u8>> {
        if let Some(document) = self.documents.get(&blob.digest) {
            return Ok(document.get(offset as usize..).unwrap_or_default().to_vec());
        }
        let mut chunk = vec![0; blob.size.saturating_sub(offset).min(CHUNK_BYTES) as usize];
        let read = self
            .open(&path_of(&blob.digest), offset)
            .and_then(|mut entry| entry.read_exact(&mut chunk));
        read.map(|()| chunk)
            .map_err(|error| Error::tried("read the archive", error))
    }

    fn of_layout(&mut self) -> io::Result<Found> {
        let mut found = Vec::new();
        for entry in self.json("index.json")?["manifests"]
            .as_array()
            .into_iter()
            .flatten()
        {
            let name = NAME_ANNOTATIONS
                .iter()
                .find_map(|key| entry["annotations"][key].as_str());
            // Without one of these it is a bare tag.
            let name = name
                .filter(|name| name.contains(['/', ':']))
                .map(str::to_owned);
            match (self.present_part(entry, &mut { MAX_DOCUMENTS })?, name) {
                (Some(part), name) => found.push((Blob::deserialize(part)?, Vec::from_iter(name))),
                (None, Some(name)) => {
                    return Err(io::Error::other(format!("it lacks blobs of {name}")));
                }
                (None, None) => {}
            }
        }
        Ok(found)
    }

    /// Docker saves an index with all platforms, and the blobs of only some. Returns a descriptor
    /// of what the archive has whole.
    fn present_part(
        &mut self,
        descriptor: &Value,
        documents_left: &mut usize,
    ) -> io::Result<Option<Value>> {
        let path = |descriptor: &Value| {
            Some(path_of(&Blob::deserialize(descriptor).ok()?.digest))
                .filter(|path| self.entries.contains_key(path))
        };
        let Some(own) = path(descriptor) else {
            return Ok(None);
        };
        *documents_left = documents_left
            .checked_sub(1)
            .ok_or_else(|| io::Error::other("an image has too many manifests"))?;
        let mut document = self.json(&own)?;
        let Some(listed) = document["manifests"].as_array() else {
            let mut blobs = document["layers"]
                .as_array()
                .into_iter()
                .flatten()
                .chain([&document["config"]]);
            return Ok(blobs
                .all(|blob| path(blob).is_some())
                .then(|| descriptor.clone()));
        };
        let mut present = Vec::new();
        for entry in listed {
            present.extend(self.present_part(entry, documents_left)?);
        }
        if present.is_empty() || present == *listed {
            return Ok(present.first().map(|_| descriptor.clone()));
        }
        document["manifests"] = present.into();
        let Blob { digest, size } = self.add(&document);
        Ok(Some(
            json!({"mediaType": descriptor["mediaType"], "digest": digest, "size": size}),
        ))
    }

    fn of_docker(&mut self) -> io::Result<Found> {
        let mut found = Vec::new();
        for saved in Vec::<Saved>::deserialize(self.json("manifest.json")?)? {
            let config = self.describe(&saved.config, "config.v1+json")?;
            let layers = saved
                .layers
                .iter()
                .flatten()
                .map(|path| self.describe(path, "layer.v1.tar"));
            let (layers, kind) = (
                layers.collect::<io::Result<Vec<_>>>()?,
                format!("{MEDIA_TYPE}.manifest.v1+json"),
            );
            let manifest =
                json!({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": layers});
            found.push((self.add(&manifest), saved.repo_tags.unwrap_or_default()));
        }
        Ok(found)
    }

    /// Returns the descriptor of a file, which from now on is also found by its digest.
    fn describe(&mut self, path: &str, kind: &str) -> io::Result<Value> {
        let (path, mut hasher) = (normalized(path), Hasher::default());
        let mut content = BufReader::with_capacity(CHUNK_BYTES as usize, self.open(&path, 0)?);
        let compression = match io::BufRead::fill_buf(&mut content)? {
            [0x1f, 0x8b, ..] => "+gzip",
            [0x28, 0xb5, 0x2f, 0xfd, ..] => "+zstd",
            _ => "",
        };
        let (size, digest) = (io::copy(&mut content, &mut hasher)?, hasher.finish());
        self.entries.insert(path_of(&digest), self.entries[&path]);
        Ok(
            json!({"mediaType": format!("{MEDIA_TYPE}.{kind}{compression}"), "digest": digest, "size": size}),
        )
    }

    fn add(&mut self, document: &Value) -> Blob {
        let content = document.to_string().into_bytes();
        let blob = Blob::of(&content);
        self.documents.insert(blob.digest.clone(), content);
        blob
    }

    fn json(&self, path: &str) -> io::Result<Value> {
        serde_json::from_reader(BufReader::new(self.open(path, 0)?.take(MAX_DOCUMENT_BYTES)))
            .map_err(|error| io::Error::other(format!("{path} is too large or not valid: {error}")))
    }

    fn open(&self, path: &str, offset: u64) -> io::Result<Take<&File>> {
        let Extent { start, size } = *self
            .entries
            .get(path)
            .ok_or_else(|| io::Error::other(format!("it has no {path}")))?;
        (&self.file).seek(SeekFrom::Start(start + offset.min(size)))?;
        Ok((&self.file).take(size.saturating_sub(offset)))
    }
}

fn path_of(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

fn list(file: &File) -> io::Result<HashMap<String, Extent>> {
    let (mut entries, mut links, length) = (HashMap::new(), Vec::new(), file.metadata()?.len());
    for entry in tar::Archive::new(file)
        .entries_with_seek()?
        .take(MAX_ENTRIES)
    {
        let entry = entry?;
        let (path, kind) = (
            normalized(&String::from_utf8_lossy(&entry.path_bytes())),
            entry.header().entry_type(),
        );
        let extent = Extent {
            start: entry.raw_file_position(),
            size: entry.size(),
        };
        // Docker and Podman write a layer that occurs twice as a link.
        match entry
            .link_name_bytes()
            .as_deref()
            .map(String::from_utf8_lossy)
        {
            Some(target) if kind.is_symlink() => {
                links.push((normalized(&format!("{path}/../{target}")), path))
            }
            Some(target) => links.push((normalized(&target), path)),
            None if extent.start.saturating_add(extent.size) > length => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => entries.extend(kind.is_file().then_some((path, extent))),
        }
    }
    for (target, path) in links {
        let extent = entries.get(&target).copied();
        entries.extend(extent.map(|extent| (path, extent)));
    }
    Ok(entries)
}

fn normalized(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/').filter(|part| !matches!(*part, "" | ".")) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}
