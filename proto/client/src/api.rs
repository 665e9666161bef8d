//! The verbs of one resource.

use std::marker::PhantomData;

use bytes::Bytes;
use keelson_grpc::api::{self as wire, Verb};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::client::Call;
use crate::json::{decode, encode};
use crate::{
    Client, DeleteOptions, Error, ListOptions, Patch, Resource, WatchOptions, WatchStream,
};

/// The limit of each request by which a whole list is read. The API server also ends a page at a
/// size in bytes.
const PAGE_OBJECTS: i64 = 500;

/// A resource, in one namespace or in all. Cheap to clone.
pub struct Api<K> {
    client: Client,
    resource: Resource,
    namespace: String,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Api<K> {
    fn clone(&self) -> Self {
        Api::new(self.client.clone(), self.resource.clone(), &self.namespace)
    }
}

/// A page of objects.
#[derive(Clone, Debug)]
pub struct List<K> {
    pub items: Vec<K>,
    /// The store's version that the list shows.
    pub resource_version: String,
    /// Empty on the last page.
    pub continue_token: String,
}

#[derive(Deserialize)]
struct ListBody<K> {
    #[serde(default)]
    metadata: ListMeta,
    #[serde(default = "Vec::new")]
    items: Vec<K>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListMeta {
    #[serde(default)]
    resource_version: String,
    #[serde(default, rename = "continue")]
    continue_token: String,
}

impl<K> Api<K> {
    pub(crate) fn new(client: Client, resource: Resource, namespace: &str) -> Api<K> {
        Api {
            client,
            resource,
            namespace: namespace.to_owned(),
            kind: PhantomData,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn target(&self, name: &str, subresource: &str) -> wire::Target {
        wire::Target {
            group: self.resource.group.clone(),
            version: self.resource.version.clone(),
            resource: self.resource.resource.clone(),
            subresource: subresource.to_owned(),
            namespace: self.namespace.clone(),
            name: name.to_owned(),
        }
    }

    fn send(
        &self,
        verb: Verb,
        name: &str,
        subresource: &str,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, Error>> {
        let target = self.target(name, subresource);
        self.client.call(Call {
            verb,
            target,
            options: wire::Options::default(),
            body,
            content_type: "",
        })
    }

    /// Deletes; done when this returns unless finalizers or a grace period hold the object.
    pub async fn delete(&self, name: &str, options: &DeleteOptions) -> Result<(), Error> {
        let body = encode("delete options", &options.body())?;
        self.send(Verb::Delete, name, "", body).await.map(drop)
    }

    pub async fn delete_collection(
        &self,
        which: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<(), Error> {
        let call = Call {
            verb: Verb::DeleteCollection,
            target: self.target("", ""),
            options: list_options(which),
            body: encode("delete options", &options.body())?,
            content_type: "",
        };
        self.client.call(call).await.map(drop)
    }

    /// POSTs to a subresource: `binding`, `eviction`, `token`.
    pub async fn create_subresource<B, R>(
        &self,
        name: &str,
        subresource: &str,
        body: &B,
    ) -> Result<R, Error>
    where
        B: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let body = encode("a subresource", body)?;
        let response = self.send(Verb::Create, name, subresource, body).await?;
        decode("a subresource", &response)
    }

    pub async fn get_subresource<R: DeserializeOwned>(
        &self,
        name: &str,
        subresource: &str,
    ) -> Result<R, Error> {
        let response = self
            .send(Verb::Get, name, subresource, Bytes::new())
            .await?;
        decode("a subresource", &response)
    }

    pub async fn update_subresource<B, R>(
        &self,
        name: &str,
        subresource: &str,
        body: &B,
    ) -> Result<R, Error>
    where
        B: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let body = encode("a subresource", body)?;
        let response = self.send(Verb::Update, name, subresource, body).await?;
        decode("a subresource", &response)
    }
}

impl<K: Serialize + DeserializeOwned> Api<K> {
    pub async fn get(&self, name: &str) -> Result<K, Error> {
        let response = self.send(Verb::Get, name, "", Bytes::new()).await?;
        decode("an object", &response)
    }

    /// The object, or `None` if there is none of the name.
    pub async fn find(&self, name: &str) -> Result<Option<K>, Error> {
        match self.get(name).await {
            Ok(object) => Ok(Some(object)),
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Lists one page if `options` has a limit, and all objects otherwise.
    ///
    /// All objects are read in pages too, so only one page's JSON is in memory beside what `K`
    /// keeps. A page may have fewer objects than the limit: only an empty continue token ends a
    /// list.
    pub async fn list(&self, options: &ListOptions) -> Result<List<K>, Error> {
        if options.limit > 0 {
            return self.list_once(options).await;
        }
        let mut request = wire::Options {
            limit: PAGE_OBJECTS,
            ..list_options(options)
        };
        let mut list = self.list_page(request.clone()).await?;
        // A continue token names its own resourceVersion.
        request.resource_version.clear();
        while !list.continue_token.is_empty() {
            request.continue_token = list.continue_token;
            let page = self.list_page(request.clone()).await?;
            list.items.extend(page.items);
            list.continue_token = page.continue_token;
        }
        Ok(list)
    }

    /// Sends one request with exactly these options. It is for APIs that are computed and have no
    /// pages, such as metrics.
    pub async fn list_once(&self, options: &ListOptions) -> Result<List<K>, Error> {
        self.list_page(list_options(options)).await
    }

    async fn list_page(&self, options: wire::Options) -> Result<List<K>, Error> {
        let call = Call {
            verb: Verb::List,
            target: self.target("", ""),
            options,
            body: Bytes::new(),
            content_type: "",
        };
        let body: ListBody<K> = decode("a list", &self.client.call(call).await?)?;
        Ok(List {
            items: body.items,
            resource_version: body.metadata.resource_version,
            continue_token: body.metadata.continue_token,
        })
    }

    /// Creates, and returns the object as it was stored.
    pub async fn create(&self, object: &K) -> Result<K, Error> {
        let response = self
            .send(Verb::Create, "", "", encode("an object", object)?)
            .await?;
        decode("an object", &response)
    }

    /// Replaces the object if it still has the resourceVersion that `object` carries.
    pub async fn update(&self, name: &str, object: &K) -> Result<K, Error> {
        let response = self
            .send(Verb::Update, name, "", encode("an object", object)?)
            .await?;
        decode("an object", &response)
    }

    pub async fn update_status(&self, name: &str, object: &K) -> Result<K, Error> {
        let response = self
            .send(Verb::Update, name, "status", encode("an object", object)?)
            .await?;
        decode("an object", &response)
    }

    pub async fn patch(&self, name: &str, patch: &Patch) -> Result<K, Error> {
        self.patch_subresource(name, "", patch).await
    }

    pub async fn patch_status(&self, name: &str, patch: &Patch) -> Result<K, Error> {
        self.patch_subresource(name, "status", patch).await
    }

    pub async fn patch_subresource(
        &self,
        name: &str,
        subresource: &str,
        patch: &Patch,
    ) -> Result<K, Error> {
        let call = Call {
            verb: Verb::Patch,
            target: self.target(name, subresource),
            options: wire::Options::default(),
            body: encode("a patch", patch.body())?,
            content_type: patch.media_type(),
        };
        decode("an object", &self.client.call(call).await?)
    }
}

impl<K: DeserializeOwned> Api<K> {
    /// One watch stream; it ends when the server ends it. [`crate::informer`] keeps one up.
    pub async fn watch(&self, options: &WatchOptions) -> Result<WatchStream<K>, Error> {
        self.client
            .watch(self.target("", ""), options, None)
            .await
            .map(WatchStream::new)
    }
}

fn list_options(options: &ListOptions) -> wire::Options {
    wire::Options {
        label_selector: options.label_selector.clone(),
        field_selector: options.field_selector.clone(),
        resource_version: options.resource_version.clone(),
        limit: options.limit,
        continue_token: options.continue_token.clone(),
        ..wire::Options::default()
    }
}
