//! The list of pushed images. It is one ConfigMap, so that its limits are checked in the write that
//! changes it, and an agent needs one watch. Only API servers write it, and it does not exist
//! before the first push.

use serde::{Deserialize, Serialize};

use crate::documents::Blob;
use crate::names::Scope;

pub const NAMESPACE: &str = "kube-system";
pub const NAME: &str = "keelson-images";
pub const KEY: &str = "images.json";

const MAX_IMAGES: usize = 1000;
const MAX_IMAGES_OF_NAMESPACE: usize = 100;
/// A ConfigMap holds 1 MiB, and the names of holders can still grow.
const MAX_BYTES: usize = 768 << 10;

/// What a holder knows an image by.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Content {
    pub scope: Scope,
    /// The image's index or its only manifest.
    pub top: Blob,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Image {
    /// Empty if the image is for all namespaces.
    pub namespace: String,
    /// With its registry and its tag.
    pub name: String,
    pub content: Content,
    pub bytes: u64,
    /// When the image was pushed, in RFC 3339 format.
    pub pushed: String,
    /// The nodes that had all of it when they were last asked.
    pub holders: Vec<String>,
}

impl Image {
    pub fn is_named(&self, namespace: &str, name: &str) -> bool {
        self.namespace == namespace && self.name == name
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    pub images: Vec<Image>,
}

impl Catalog {
    pub fn parse(text: &str) -> Result<Catalog, String> {
        serde_json::from_str(text)
            .map_err(|error| format!("the ConfigMap {NAMESPACE}/{NAME} is not valid: {error}"))
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a catalog is JSON")
    }

    /// Returns the image that a pod of `namespace` gets for a whole name, which ends in a tag or in
    /// a digest. Its own comes first.
    pub fn resolve(&self, namespace: &str, name: &str) -> Option<&Image> {
        let is_meant = |image: &Image| match name.split_once('@') {
            None => image.name == name,
            Some((repository, digest)) => {
                image.content.top.digest.as_str() == digest
                    && image
                        .name
                        .rsplit_once(':')
                        .is_some_and(|(own, _)| own == repository)
            }
        };
        let of = |owner: &str| {
            self.images
                .iter()
                .find(|image| image.namespace == owner && is_meant(image))
        };
        of(namespace).or_else(|| of(""))
    }

    /// Adds an image, in the place of any that has its name.
    pub fn insert(&mut self, image: Image) -> Result<(), String> {
        if let Some(earlier) = self
            .images
            .iter_mut()
            .find(|it| it.is_named(&image.namespace, &image.name))
        {
            *earlier = image;
            return Ok(());
        }
        let of_namespace = self
            .images
            .iter()
            .filter(|other| other.namespace == image.namespace)
            .count();
        if !image.namespace.is_empty() && of_namespace >= MAX_IMAGES_OF_NAMESPACE {
            return Err(format!(
                "the namespace has its limit of {of_namespace} pushed images; remove some"
            ));
        }
        if self.images.len() >= MAX_IMAGES || self.to_json().len() > MAX_BYTES {
            return Err(format!(
                "the cluster has its limit of {} pushed images; remove some",
                self.images.len()
            ));
        }
        self.images.push(image);
        Ok(())
    }
}
