//! The catalog of pushed images. A caller learns only of the image that a pod gets, and finds its
//! holders only by reading Nodes.

use keelson_pushed_images::catalog::{KEY, NAME, NAMESPACE};
use keelson_pushed_images::{Catalog, whole_name};

use super::Visible;
use crate::model::{Any, Config, Object as _, Pod, Time};
use crate::objects::{CONFIG_MAPS, NAMESPACES};

pub struct Pushes(Catalog);

pub struct Pushed {
    pub time: Time,
    pub holders: Vec<String>,
}

impl Pushes {
    pub fn read(view: &Visible) -> Pushes {
        let config = Config::each(view.source.entry(CONFIG_MAPS, NAMESPACE, NAME)).next();
        Pushes(
            config
                .and_then(|config| Catalog::parse(config.data.get(KEY)?).ok())
                .unwrap_or_default(),
        )
    }

    pub fn find(&self, view: &Visible, pod: &Pod, image: &str) -> Option<Pushed> {
        let image = self.0.resolve(&pod.namespace, &whole_name(image))?;
        // An earlier namespace of that name may have been another tenant's.
        let (scope, mut namespace) = (
            &image.content.scope,
            Any::each(view.source.entry(NAMESPACES, "", &pod.namespace)),
        );
        let is_for_pod = scope.is_cluster() || namespace.any(|it| it.uid == scope.as_str());
        is_for_pod.then(|| Pushed {
            time: image.pushed.clone().into(),
            holders: image.holders.clone(),
        })
    }
}
