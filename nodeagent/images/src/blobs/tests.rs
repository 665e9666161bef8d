use std::io;
use std::time::Duration;

use futures::TryStreamExt as _;
use keelson_pushed_images::{Blob, Scope};
use nodeagent_host::machine::thresholds::Thresholds;
use serde_json::json;

use super::store::{Files, Store};

async fn with_files(threshold: &str, test: fn(&mut Files) -> io::Result<()>) -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let thresholds = Thresholds::parse(&[format!("nodefs.available<{threshold}")]).unwrap();
    Store::new(directory.path().into(), thresholds)
        .with(&"shop".to_owned().try_into().unwrap(), test)
        .await
}

#[tokio::test]
async fn chunks_may_repeat_and_must_add_up_to_the_digest() -> io::Result<()> {
    with_files("1", |files| {
        let blob = Blob::of(b"abcdef");
        assert!(
            files.write(&blob, 0, b"abcdeX").is_err()
                && files.write(&blob, u64::MAX, b"a").is_err()
        );
        for (offset, chunk, next) in [
            (2, "cd", 0),
            (0, "ab", 2),
            (0, "a", 2),
            (1, "bcd", 4),
            (4, "ef", 6),
            (0, "XX", 6),
        ] {
            assert_eq!(files.write(&blob, offset, chunk.as_bytes())?, next);
        }
        assert_eq!(files.read_chunk(&blob.digest, 1)?, b"bcdef");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_push_stops_at_the_eviction_threshold_and_at_the_limit_of_a_namespace() -> io::Result<()>
{
    with_files("99%", |files| {
        assert!(
            files
                .write(&Blob::of(b"a"), 0, b"a")
                .unwrap_err()
                .to_string()
                .contains("eviction threshold")
        );
        let large = Blob {
            size: 21 << 30,
            ..Blob::of(b"a")
        };
        assert!(
            files
                .missing(vec![large])
                .unwrap_err()
                .to_string()
                .contains("20 GiB")
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_sweep_spares_kept_images_and_running_pushes() -> io::Result<()> {
    with_files("1", |files| {
        let manifest = json!({"config": Blob::of(b"{}"), "layers": [Blob::of(b"")]}).to_string();
        let (kept, stray) = ([Blob::of(manifest.as_bytes())], vec![Blob::of(b"stray")]);
        for content in ["stray", &manifest, "{}", ""] {
            assert!(!files.has_image(&kept[0]));
            files.write(&Blob::of(content.as_bytes()), 0, content.as_bytes())?;
        }
        files.sweep(&[], Duration::MAX)?;
        assert_eq!(files.missing(stray.clone())?, []);
        files.sweep(&kept, Duration::ZERO)?;
        assert!(files.has_image(&kept[0]) && files.missing(stray.clone())? == stray);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_damaged_blob_is_removed_when_it_is_read() -> io::Result<()> {
    let (directory, digest) = (tempfile::tempdir()?, Blob::of(b"layer").digest);
    let store = Store::new(directory.path().into(), Thresholds::parse(&[]).unwrap());
    store
        .with(&Scope::cluster(), |files| {
            files.write(&Blob::of(b"layer"), 0, b"layer")
        })
        .await?;
    let file = directory.path().join("cluster").join(digest.hex());
    std::fs::write(&file, "lazer")?;
    assert!(
        store
            .open(Scope::cluster(), digest, 0)
            .await?
            .try_collect::<Vec<_>>()
            .await
            .is_err()
    );
    assert!(!file.exists());
    Ok(())
}
