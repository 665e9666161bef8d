//! Backups in S3, with the bucket in the path. The crate `object_store` signs, retries and speaks the protocol.

mod credentials;
#[cfg(test)]
mod tests;
mod transport;

use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use futures::StreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as Key;
use object_store::{MultipartUpload, ObjectStoreExt, RetryConfig};
use reqwest::Url;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use credentials::Credentials;
use transport::Transport;

/// A larger file is uploaded in parts of this size. S3 takes 10,000 parts.
const PART_BYTES: u64 = 8 << 20;
const RETRIES: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
/// Of one listing, with up to 1,000 keys each.
const MAX_PAGES: usize = 1000;
const MAX_ERROR_CHARS: usize = 600;

#[derive(Args)]
pub struct Server {
    /// URL of the S3 service, such as https://s3.eu-west-1.amazonaws.com
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL")]
    s3_endpoint: Option<String>,

    /// The bucket's region
    #[arg(long, value_name = "NAME", env = "AWS_REGION", default_value = "us-east-1")]
    s3_region: String,

    #[command(flatten)]
    credentials: credentials::Options,
}

/// Stored with the schedule of automatic backups.
#[derive(Default, Serialize, Deserialize)]
pub struct Bucket {
    endpoint: String,
    region: String,
    #[serde(flatten)]
    credentials: Credentials,
    pub name: String,
    /// Empty, or with a slash at its end.
    pub prefix: String,
}

impl Bucket {
    /// `location` is `BUCKET/PREFIX`.
    pub fn new(location: &str, server: &Server) -> Result<Self> {
        let mut parts = location.split('/').filter(|part| !part.is_empty());
        let name = parts.next().ok_or_else(|| Error::new("bucket or key is missing").hint("write s3://BUCKET/KEY"))?;
        let endpoint = server.s3_endpoint.as_ref();
        let endpoint = endpoint.ok_or_else(|| Error::new("no server of S3 is named").hint("give --s3-endpoint"))?;
        Ok(Self {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            region: server.s3_region.clone(),
            credentials: server.credentials.find()?,
            name: name.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
        })
    }

    /// Whether its credentials expire and nothing renews them.
    pub fn has_temporary_keys(&self) -> bool {
        self.credentials.are_temporary()
    }

    /// The names below the prefix that begin so.
    pub async fn names(&self, beginning: &str) -> Result<Vec<String>> {
        let (client, prefix) = (self.client()?, format!("{}{beginning}", self.prefix));
        let (mut names, mut page_token) = (Vec::new(), None);
        for _ in 0..MAX_PAGES {
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = client.list_paginated(Some(&prefix), options).await.map_err(self.failed("list"))?;
            let own = page.result.objects.iter().filter_map(|it| it.location.as_ref().strip_prefix(&self.prefix));
            names.extend(own.filter(|name| !name.contains('/')).map(str::to_owned));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(names);
            }
        }
        Err(Error::new(format!("the listing of s3://{}/{prefix} has more than {MAX_PAGES} pages", self.name))
            .hint("give the backups a prefix of their own"))
    }

    pub async fn put(&self, name: &str, file: &Path) -> Result<()> {
        let (client, key) = (self.client()?, self.key(name)?);
        let unreadable = |error| Error::file("read", file, error);
        let source = std::fs::File::open(file).map_err(unreadable)?;
        let next_part = || {
            let mut part = Vec::new();
            (&source).take(PART_BYTES).read_to_end(&mut part).map(|_| part).map_err(unreadable)
        };
        if source.metadata().map_err(unreadable)?.len() <= PART_BYTES {
            return client.put(&key, next_part()?.into()).await.map(drop).map_err(self.failed("upload to"));
        }
        let mut upload = client.put_multipart(&key).await.map_err(self.failed("upload to"))?;
        let uploaded = self.upload_parts(upload.as_mut(), next_part).await;
        if uploaded.is_err() {
            // Parts are billed until then. The first error is the one to show.
            let _ = upload.abort().await;
        }
        uploaded
    }

    async fn upload_parts(&self, upload: &mut dyn MultipartUpload, next: impl Fn() -> Result<Vec<u8>>) -> Result<()> {
        loop {
            let part = next()?;
            if part.is_empty() {
                return upload.complete().await.map(drop).map_err(self.failed("upload to"));
            }
            upload.put_part(part.into()).await.map_err(self.failed("upload to"))?;
        }
    }

    pub async fn get(&self, name: &str, file: &Path) -> Result<()> {
        let unwritable = |error| Error::file("write", file, error);
        let object = self.client()?.get(&self.key(name)?).await.map_err(self.failed("download from"))?;
        let (mut chunks, mut output) = (object.into_stream(), std::fs::File::create(file).map_err(unwritable)?);
        while let Some(chunk) = chunks.next().await {
            output.write_all(&chunk.map_err(self.failed("download from"))?).map_err(unwritable)?;
        }
        Ok(())
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        self.client()?.delete(&self.key(name)?).await.map_err(self.failed("delete from"))
    }

    /// Parsed, and not converted: a conversion would escape some characters, and so name other objects than earlier releases did.
    fn key(&self, name: &str) -> Result<Key> {
        Key::parse(format!("{}{name}", self.prefix)).map_err(|error| Error::tried("use this as a key in S3", error))
    }

    fn client(&self) -> Result<AmazonS3> {
        // The library panics at what cannot stand in a URL or a header.
        for (what, text) in [("bucket", &self.name), ("region", &self.region)] {
            if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte)) {
                return Err(Error::new(format!("{text:?} is not the name of a {what}")));
            }
        }
        let endpoint = base_url(&self.endpoint, "--s3-endpoint")?;
        let builder = AmazonS3Builder::new()
            .with_http_connector(Transport::new(&endpoint)?)
            .with_endpoint(endpoint)
            .with_region(&self.region)
            .with_bucket_name(&self.name)
            // Not every service that speaks S3 has it.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: RETRIES, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() });
        self.credentials.give(builder)?.build().map_err(self.failed("use"))
    }

    fn failed<'a>(&'a self, verb: &'a str) -> impl Fn(object_store::Error) -> Error + 'a {
        move |error| {
            let mut cause: &dyn std::error::Error = &error;
            while let Some(deeper) = cause.source() {
                cause = deeper;
            }
            let reason: String = cause.to_string().chars().take(MAX_ERROR_CHARS).collect();
            let what = format!("cannot {verb} the bucket {} at {}", self.name, self.endpoint);
            Error::new(what).quoting(&reason).hint(self.credentials.hint())
        }
    }
}

/// Without a slash at its end.
fn base_url(text: &str, flag: &str) -> Result<String> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.as_str().bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte))
    };
    let url = Url::parse(text).ok().filter(is_plain);
    let url = url.ok_or_else(|| Error::new(format!("{flag} is not a URL")).hint("write https://HOST[:PORT]"))?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}
