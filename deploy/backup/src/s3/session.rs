//! Many requests to one bucket, over the same connections.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use keelson_terminal::{Error, Result};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::{ListResult, ObjectStoreExt};

use super::Bucket;
use super::checksums::{self, Checksums};

/// The most pages in one listing. A page has up to 1,000 keys.
const MAX_PAGES: usize = 1000;
/// A backup can outlast a session token, so the file with the keys is read again after this.
const LIFETIME: Duration = Duration::from_secs(60);

pub struct Session<'a> {
    bucket: &'a Bucket,
    builder: Mutex<(AmazonS3Builder, Instant)>,
}

impl Session<'_> {
    pub fn open(bucket: &Bucket) -> Result<Session<'_>> {
        Ok(Session {
            bucket,
            builder: Mutex::new((bucket.builder()?, Instant::now())),
        })
    }

    fn builder(&self) -> Result<AmazonS3Builder> {
        let mut current = self.builder.lock().unwrap_or_else(PoisonError::into_inner);
        if current.1.elapsed() > LIFETIME {
            *current = (self.bucket.builder()?, Instant::now());
        }
        Ok(current.0.clone())
    }

    pub(super) fn client(&self) -> Result<AmazonS3> {
        self.builder()?.build().map_err(self.bucket.failed("use"))
    }

    /// Returns the paths and sizes of the files that begin so, and have no `delimiter` after that.
    pub(super) async fn beginning_with(
        &self,
        beginning: &str,
        delimiter: Option<&'static str>,
    ) -> Result<Vec<(String, u64)>> {
        let objects = self
            .pages(beginning, delimiter)
            .await?
            .into_iter()
            .flat_map(|page| page.objects);
        Ok(objects
            .filter_map(|object| Some((self.relative(object.location.as_ref())?, object.size)))
            .collect())
    }

    pub async fn list(&self, name: &str) -> Result<Vec<(String, u64)>> {
        let mut files = self.beginning_with(name, None).await?;
        files.retain(|(path, _)| {
            path.strip_prefix(name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        });
        Ok(files)
    }

    pub async fn directories(&self, name: &str) -> Result<Vec<String>> {
        let prefixes = self
            .pages(&format!("{name}/"), Some("/"))
            .await?
            .into_iter()
            .flat_map(|page| page.common_prefixes);
        Ok(prefixes
            .filter_map(|prefix| self.relative(prefix.as_ref()))
            .collect())
    }

    fn relative(&self, key: &str) -> Option<String> {
        key.strip_prefix(&self.bucket.prefix).map(str::to_owned)
    }

    async fn pages(
        &self,
        beginning: &str,
        delimiter: Option<&'static str>,
    ) -> Result<Vec<ListResult>> {
        let (client, prefix) = (self.client()?, format!("{}{beginning}", self.bucket.prefix));
        let (mut pages, mut page_token) = (Vec::new(), None);
        while pages.len() < MAX_PAGES {
            let options = PaginatedListOptions {
                page_token,
                delimiter: delimiter.map(Into::into),
                ..Default::default()
            };
            let page = client
                .list_paginated(Some(&prefix), options)
                .await
                .map_err(self.bucket.failed("list"))?;
            pages.push(page.result);
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(pages);
            }
        }
        Err(Error::new(format!(
            "the listing of s3://{}/{prefix} has more than {MAX_PAGES} pages",
            self.bucket.name
        ))
        .hint("give the backups a prefix of their own"))
    }

    /// Returns nothing for a range that lies beyond the end, as a file on a disk does.
    pub async fn read(&self, name: &str, range: Range<u64>) -> Result<Vec<u8>> {
        let (client, key, start) = (self.client()?, self.bucket.key(name)?, range.start);
        match client.get_range(&key, range).await {
            // Servers respond with 416 or in other ways, and the library does not tell the status.
            Err(_)
                if client
                    .head(&key)
                    .await
                    .is_ok_and(|found| found.size <= start) =>
            {
                Ok(Vec::new())
            }
            content => content
                .map(Vec::from)
                .map_err(self.bucket.failed(&format!("download {name} from"))),
        }
    }

    pub async fn write(&self, name: &str, body: Bytes) -> Result<()> {
        let (builder, key) = (self.builder()?, self.bucket.key(name)?);
        let put = async |sums: Checksums| {
            Ok(sums
                .of_body(&builder, &body)
                .build()?
                .put(&key, body.clone().into())
                .await
                .map(drop)?)
        };
        self.bucket
            .with_checksums("upload to", &checksums::OF_UPLOADS, put)
            .await
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        let (builder, key) = (self.builder()?, self.bucket.key(name)?);
        let delete =
            async |sums: Checksums| Ok(sums.of_body(&builder, &[]).build()?.delete(&key).await?);
        self.bucket
            .with_checksums("delete from", &checksums::OF_DELETIONS, delete)
            .await
    }
}
