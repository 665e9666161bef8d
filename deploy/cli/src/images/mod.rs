//! `keelson images push`, `list` and `remove`: the images that the cluster itself keeps.

mod api;
mod archive;
mod input;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

pub use api::Api;
use archive::Archive;
use clap::Subcommand;
use keelson_pushed_images::placement::COPIES;
use keelson_pushed_images::{Image, pushed_name};
use keelson_remote::Remote;
use keelson_terminal::output::{Format, size};
use keelson_terminal::{Error, Result, output, say};

#[derive(Subcommand)]
pub enum Action {
    /// Store images in the cluster, so that every node runs them without a registry. They are for
    /// all namespaces unless you give --namespace
    Push {
        /// An archive of `docker save` or an OCI layout, - for one on standard input, or an image
        /// of Docker or Podman
        #[arg(value_name = "SOURCE")]
        source: OsString,
        /// The name by which pods ask for the image [default: its names in the archive]
        #[arg(long)]
        name: Option<String>,
    },
    /// List all pushed images, or with --namespace those that its pods can run
    List,
    /// Remove a pushed image from the cluster, or else a loaded one from every node of this
    /// machine. Containers keep running
    Remove { name: String },
}

/// Corrects the help of `--namespace`, because these commands ignore the kubeconfig's namespace.
pub fn describe_namespace(argument: clap::Arg) -> clap::Arg {
    argument.help("Only for the pods of this namespace [default: for all namespaces]")
}

pub async fn images(cluster: &keelson_remote::Options, action: &Action) -> Result<()> {
    let remote = Remote::connect(cluster).await?;
    let api = Api {
        remote: &remote,
        namespace: cluster.namespace.as_deref().unwrap_or_default(),
    };
    match action {
        Action::Push { source, name } => {
            let name = name
                .as_deref()
                .map(pushed_name)
                .transpose()
                .map_err(Error::new)?;
            let is_named_in_full =
                name.is_some() || source.to_string_lossy().starts_with("localhost/");
            let mut archive = Archive::read(input::open(source)?, name)?;
            if !is_named_in_full {
                archive.add_typed_names();
            }
            push(&api, archive, cluster.output).await
        }
        Action::List => list(&api.list().await?, cluster.output),
        Action::Remove { name } if remove(&api, name).await? => Ok(()),
        Action::Remove { name } => Err(Error::new(format!(
            "{name} was not pushed for {}",
            audience(api.namespace)
        ))
        .hint("`keelson images list` shows the names, and their namespaces for --namespace")),
    }
}

/// Returns whether there was such an image.
pub async fn remove(api: &Api<'_>, name: &str) -> Result<bool> {
    let was_there = pushed_name(name).is_ok() && api.remove(name).await?;
    if was_there {
        say!("Removed {name} for {}.", audience(api.namespace));
    }
    Ok(was_there)
}

async fn push(api: &Api<'_>, archive: Archive, format: Format) -> Result<()> {
    let mut pushed = Vec::new();
    for (name, top) in &archive.images {
        let read = async |blob: &_, offset| archive.chunk(blob, offset);
        let (image, sent) = api.push(name, top, read).await?;
        if !matches!(format, Format::Json) {
            let (audience, holders) = (audience(api.namespace), image.holders.join(" and "));
            say!(
                "Pushed {name} for {audience}: sent {} of {}, kept on {holders}.",
                size(sent),
                size(image.bytes)
            );
        }
        pushed.push(image);
    }
    if matches!(format, Format::Json) {
        output::json(&pushed)
    } else {
        Ok(())
    }
}

fn list(images: &[Image], format: Format) -> Result<()> {
    if matches!(format, Format::Json) {
        return output::json(&images);
    }
    let row = |image: &Image| {
        [
            if image.namespace.is_empty() {
                "(all)".to_owned()
            } else {
                image.namespace.clone()
            },
            image.name.clone(),
            format!("{:.12}", image.content.top.digest.hex()),
            size(image.bytes),
            image.pushed.clone(),
            format!("{}/{COPIES}", image.holders.len()),
            image.holders.join(","),
        ]
    };
    output::lines(output::table(
        [
            "NAMESPACE",
            "NAME",
            "DIGEST",
            "SIZE",
            "PUSHED",
            "COPIES",
            "NODES",
        ],
        images.iter().map(row),
    ))
}

fn audience(namespace: &str) -> String {
    if namespace.is_empty() {
        "all namespaces".to_owned()
    } else {
        format!("the namespace {namespace}")
    }
}
