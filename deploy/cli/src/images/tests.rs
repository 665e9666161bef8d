use std::io::Write as _;

use keelson_pushed_images::{Blob, Walk};
use keelson_terminal::{Error, Result};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use super::archive::Archive;
use super::input;

/// A content that begins with `../` makes a symbolic link.
fn tar(files: &[(impl AsRef<str>, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        if content.starts_with("../") {
            header.set_size(0);
            header.set_entry_type(tar::EntryType::Symlink);
            builder
                .append_link(&mut header, path.as_ref(), content)
                .unwrap();
        } else {
            header.set_size(content.len() as u64);
            builder
                .append_data(&mut header, path.as_ref(), content.as_bytes())
                .unwrap();
        }
    }
    builder.into_inner().unwrap()
}

fn of_docker() -> Vec<u8> {
    let manifest = r#"[{"Config": "c.json", "RepoTags": ["web:1"], "Layers": ["a/layer.tar", "./b/layer.tar"]}]"#;
    tar(&[
        ("manifest.json", manifest),
        ("c.json", "{}"),
        ("b/layer.tar", "../a/layer.tar"),
        ("a/layer.tar", "layer"),
    ])
}

/// Its index lists a second platform that was not saved, and it has no name.
fn of_layout() -> Vec<u8> {
    let manifest = json!({"config": Blob::of(b"{}"), "layers": [Blob::of(b"layer")]}).to_string();
    let index =
        json!({"manifests": [Blob::of(b"other"), Blob::of(manifest.as_bytes())]}).to_string();
    let top = json!({"manifests": [Blob::of(index.as_bytes())]}).to_string();
    let blobs = ["{}", "layer", &manifest, &index].map(|it| {
        (
            format!("blobs/sha256/{}", Blob::of(it.as_bytes()).digest.hex()),
            it,
        )
    });
    tar(&[&blobs[..], &[("index.json".to_owned(), &top)]].concat())
}

/// Returns the name and the last blob of the first image.
fn read(bytes: &[u8], name: Option<&str>) -> Result<(String, Vec<u8>)> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(bytes).unwrap();
    let archive = Archive::read(
        input::open(file.path().as_os_str())?,
        name.map(str::to_owned),
    )?;
    let (name, top) = &archive.images[0];
    let mut walk = Walk::new(top).map_err(Error::new)?;
    while let Some(document) = walk.wanted() {
        walk.read(&archive.chunk(&document, 0)?)
            .map_err(Error::new)?;
    }
    Ok((name.clone(), archive.chunk(walk.blobs.last().unwrap(), 0)?))
}

#[test]
fn each_form_of_archive_is_read() {
    let mut compressed = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    compressed.write_all(&of_docker()).unwrap();
    for (bytes, name) in [
        (of_docker(), None),
        (compressed.finish().unwrap(), None),
        (of_layout(), Some("web:1")),
    ] {
        assert_eq!(
            read(&bytes, name).unwrap(),
            ("docker.io/library/web:1".to_owned(), b"layer".to_vec())
        );
    }
    assert!(
        read(&of_layout(), None)
            .unwrap_err()
            .to_string()
            .contains("--name")
    );
}

#[test]
fn a_cut_archive_gives_no_half_layer_and_a_damaged_one_no_panic() {
    for seed in 0..500 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut bytes = if random.random() {
            of_docker()
        } else {
            of_layout()
        };
        let used = Vec::from_iter((0..bytes.len()).filter(|index| bytes[*index] != 0));
        let index = used[random.random_range(0..used.len())];
        assert!(
            read(&bytes[..index], Some("a"))
                .ok()
                .is_none_or(|(_, layer)| layer == b"layer"),
            "seed {seed}"
        );
        bytes[index] = random.random_range(b' '..=b'~');
        let _ = read(&bytes, Some("a"));
    }
}

#[test]
fn an_image_of_podman_is_also_pushed_by_the_name_that_was_typed() {
    let manifest = r#"[{"Config": "c", "RepoTags": ["localhost/app:1", "localhost/db:1"]}, {"Config": "d", "RepoTags": ["db:1"]}]"#;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(&tar(&[
        ("manifest.json", manifest),
        ("c", "{}"),
        ("d", "[]"),
    ]))
    .unwrap();
    let mut archive = Archive::read(input::open(file.path().as_os_str()).unwrap(), None).unwrap();
    archive.add_typed_names();
    assert_eq!(
        archive.images[3..],
        [(
            "docker.io/library/app:1".to_owned(),
            archive.images[0].1.clone()
        )]
    );
}

#[test]
fn the_requests_of_a_push_fit_the_line() {
    for (bytes_per_second, settled) in [(2_000, 10_000), (100_000, 500_000), (100_000_000, 2 << 20)]
    {
        let took = |size: usize| {
            std::time::Duration::from_secs_f64(size as f64 / f64::from(bytes_per_second))
        };
        let size = (0..5).fold(32 << 10, |size, _| {
            super::api::next_request_bytes(size, took(size))
        });
        assert!(
            size.abs_diff(settled) < 10,
            "{size} bytes at {bytes_per_second} bytes a second"
        );
    }
}
