//! Pushes a backup's images again. Only the blobs that the nodes lack are sent.

use keelson_cli::images::Api;
use keelson_terminal::{Error, Result, say};

use super::target::Target;
use crate::volumes::{Contents, pushed};

/// Restores the images that the cluster still lists as the backup has them. Returns what has
/// failed.
pub async fn restore_listed(target: &Target<'_>, contents: &Contents) -> Result<Vec<String>> {
    if contents.images.is_empty() {
        return Ok(Vec::new());
    }
    let (remote, mut failures) = (pushed::connect(target.layout).await?, Vec::new());
    for saved in &contents.images {
        let (image, listed) = (
            &saved.image,
            Api {
                remote: &remote,
                namespace: "",
            }
            .list()
            .await?,
        );
        if !listed
            .iter()
            .any(|current| current.name == image.name && current.content == image.content)
        {
            say!(
                "{}: skipped, since it was removed or pushed again",
                saved.title()
            );
        } else if let Err(error) = restore(target, saved, &image.namespace).await {
            failures.push(error.to_string());
        }
    }
    Ok(failures)
}

/// Gives the namespace `name` the images that `original` had pushed for itself.
pub async fn restore_of_namespace(
    target: &Target<'_>,
    contents: &Contents,
    original: &str,
    name: &str,
) -> Result<()> {
    for saved in contents
        .images
        .iter()
        .filter(|saved| saved.image.namespace == original)
    {
        restore(target, saved, name).await?;
    }
    Ok(())
}

async fn restore(target: &Target<'_>, saved: &pushed::SavedImage, namespace: &str) -> Result<()> {
    if saved.flaw.is_some() && target.options.allow_partial {
        say!("{}: skipped, since the backup lacks it", saved.title());
        return Ok(());
    }
    let restored = saved
        .restore(
            &pushed::connect(target.layout).await?,
            target.objects,
            namespace,
        )
        .await;
    restored.map_err(|error| Error::tried(format!("restore {}", saved.title()), error))
}
