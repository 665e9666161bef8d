//! Backups in S3, with the bucket in the path. The crate `object_store` signs, retries and speaks
//! the protocol.
//!
//! It runs over our HTTP client, because its own would switch HTTP/2 on for image pulls, and send
//! the metadata service's requests through a proxy.

mod checksums;
mod credentials;
mod session;
#[cfg(test)]
mod tests;
mod tls;
mod transport;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use checksums::Checksums;
use clap::Args;
use credentials::Credentials;
pub use credentials::{Keys, lasting};
use futures::StreamExt;
use keelson_terminal::{Error, Result};
use object_store::aws::AmazonS3Builder;
use object_store::multipart::MultipartStore;
use object_store::path::Path as Key;
use object_store::{ObjectStoreExt, RetryConfig, RetryError};
use reqwest::{StatusCode, Url};
use serde::{Deserialize, Serialize};
pub use session::Session;
use transport::Transport;

use super::workspace::temporary;

/// A larger file is uploaded in parts of this size. S3 takes 10,000 parts.
const PART_BYTES: u64 = 8 << 20;
/// A request is repeated for so long. The library also stops at a number of retries, which must
/// therefore be out of reach.
const RETRY_TIMEOUT: Duration = Duration::from_secs(180);
/// A larger file of CAs is the machine's bundle, which other servers have too.
const MAX_COPIED_CA_BYTES: usize = 64 << 10;
const DEFAULT_REGION: &str = "us-east-1";
const MAX_ERROR_CHARS: usize = 600;

#[derive(Args)]
pub struct Server {
    /// URL of the S3 service, such as https://s3.eu-west-1.amazonaws.com
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL", global = true)]
    s3_endpoint: Option<String>,

    /// The bucket's region [default: us-east-1]
    #[arg(long, value_name = "NAME", env = "AWS_REGION", global = true)]
    s3_region: Option<String>,

    /// Certificates in PEM that are trusted beside the machine's: a private CA, or the server's
    /// own; automatic backups read the file each time [default: the variables AWS_CA_BUNDLE and
    /// SSL_CERT_FILE]
    #[arg(long, value_name = "FILE", global = true)]
    s3_ca_file: Vec<PathBuf>,

    #[command(flatten)]
    credentials: credentials::Options,
}

impl Server {
    pub fn names_a_file(&self) -> bool {
        !self.s3_ca_file.is_empty() || self.credentials.are_named()
    }

    /// Also the variables count here, since the supervisor does not have them.
    fn ca_files(&self) -> Result<Vec<PathBuf>> {
        if self.s3_ca_file.is_empty() {
            let variables = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"]
                .into_iter()
                .filter_map(std::env::var_os);
            return Ok(variables
                .filter_map(|file| lasting(file.as_ref()))
                .collect());
        }
        let not_lasting = |file: &Path| {
            Error::new(format!(
                "--s3-ca-file: {} is not a regular file",
                file.display()
            ))
        };
        self.s3_ca_file
            .iter()
            .map(|file| lasting(file).ok_or_else(|| not_lasting(file)))
            .collect()
    }
}

/// Why a request did not succeed.
enum Failure {
    Service(object_store::Error),
    Own(Error),
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        Failure::Service(error)
    }
}

/// Stored with the schedule of automatic backups.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Bucket {
    endpoint: String,
    region: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ca_files: Vec<PathBuf>,
    /// The content of those files, for a server that does not have them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ca_copies: BTreeMap<PathBuf, String>,
    #[serde(flatten)]
    credentials: Credentials,
    pub name: String,
    /// Empty, or with a slash at its end.
    pub prefix: String,
}

impl Bucket {
    /// `location` is `BUCKET/PREFIX`. What `server` does not name is taken from `earlier`, unless
    /// that is at another endpoint.
    pub fn new(location: &str, server: &Server, earlier: Option<&Bucket>) -> Result<Self> {
        let mut parts = location.split('/').filter(|part| !part.is_empty());
        let name = parts
            .next()
            .ok_or_else(|| Error::new("bucket or key is missing").hint("write s3://BUCKET/KEY"))?;
        let endpoint = server
            .s3_endpoint
            .as_deref()
            .map(|endpoint| endpoint.trim_end_matches('/'));
        let earlier =
            earlier.filter(|earlier| endpoint.is_none_or(|endpoint| endpoint == earlier.endpoint));
        let endpoint = endpoint.or(earlier.map(|earlier| earlier.endpoint.as_str()));
        let endpoint = endpoint
            .ok_or_else(|| Error::new("no server of S3 is named").hint("give --s3-endpoint"))?;
        let region = server
            .s3_region
            .as_deref()
            .or(earlier.map(|earlier| earlier.region.as_str()));
        let (ca_files, ca_copies) =
            match earlier.filter(|it| server.s3_ca_file.is_empty() && !it.ca_files.is_empty()) {
                Some(earlier) => (earlier.ca_files.clone(), earlier.ca_copies.clone()),
                None => (server.ca_files()?, BTreeMap::new()),
            };
        Ok(Self {
            endpoint: endpoint.to_owned(),
            region: region.unwrap_or(DEFAULT_REGION).to_owned(),
            ca_files,
            ca_copies,
            credentials: server
                .credentials
                .find(earlier.map(|earlier| &earlier.credentials))?,
            name: name.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
        })
    }

    /// Takes in what its files of keys and CAs have now, so that a server without them can take its
    /// backups over.
    pub fn copy_files(&mut self) {
        self.credentials.copy_file();
        for file in &self.ca_files {
            if let Some(text) = keelson_machine::files::text(file)
                .ok()
                .filter(|it| it.len() <= MAX_COPIED_CA_BYTES)
            {
                self.ca_copies.insert(file.clone(), text);
            }
        }
    }

    pub fn keys_mut(&mut self) -> &mut Keys {
        &mut self.credentials.keys
    }

    /// Whether its credentials expire and nothing renews them.
    pub fn has_temporary_keys(&self) -> bool {
        self.credentials.are_temporary()
    }

    /// Whether a command has to be given its keys in the environment.
    pub fn has_stored_keys(&self) -> bool {
        self.credentials.flags().is_empty()
    }

    /// Returns the flags with which a command reaches this bucket, each with its value.
    pub fn flags(&self) -> Vec<(&'static str, String)> {
        let mut flags = vec![
            ("--s3-endpoint", self.endpoint.clone()),
            ("--s3-region", self.region.clone()),
        ];
        flags.extend(
            self.ca_files
                .iter()
                .map(|file| ("--s3-ca-file", file.display().to_string())),
        );
        [flags, self.credentials.flags()].concat()
    }

    /// The names below the prefix that begin so.
    pub async fn names(&self, beginning: &str) -> Result<Vec<String>> {
        let files = Session::open(self)?
            .beginning_with(beginning, Some("/"))
            .await?;
        Ok(files
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| !name.contains('/'))
            .collect())
    }

    pub async fn put(&self, name: &str, file: &Path) -> Result<()> {
        let (builder, key) = (self.builder()?, self.key(name)?);
        self.with_checksums("upload to", &checksums::OF_UPLOADS, async |sums| {
            upload(&builder, sums, &key, file).await
        })
        .await
    }

    /// Tries one choice after the other, as long as the service asks for another. If none helps,
    /// the first error is shown.
    async fn with_checksums(
        &self,
        verb: &str,
        choices: &[Checksums],
        request: impl AsyncFn(Checksums) -> Result<(), Failure>,
    ) -> Result<()> {
        let mut first = None;
        for choice in choices {
            match request(*choice).await {
                Ok(()) => return Ok(()),
                Err(Failure::Own(error)) => return Err(error),
                Err(Failure::Service(error)) if checksums::are_refused(&reason(&error)) => {
                    first = first.or(Some(error));
                }
                Err(Failure::Service(error)) => return Err(self.failed(verb)(error)),
            }
        }
        Err(self.failed(verb)(first.expect("there is a choice")))
    }

    pub async fn get(&self, name: &str, file: &Path) -> Result<()> {
        let unwritable = |error| Error::file("write", file, error);
        let object = Session::open(self)?
            .client()?
            .get(&self.key(name)?)
            .await
            .map_err(self.failed("download from"))?;
        let (mut chunks, mut output) = (object.into_stream(), temporary(file).map_err(unwritable)?);
        while let Some(chunk) = chunks.next().await {
            output
                .write_all(&chunk.map_err(self.failed("download from"))?)
                .map_err(unwritable)?;
        }
        output.commit().map_err(unwritable)
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        Session::open(self)?.remove(name).await
    }

    /// Parsed, and not converted: a conversion would escape some characters, and so name other
    /// objects than earlier releases did.
    fn key(&self, name: &str) -> Result<Key> {
        Key::parse(format!("{}{name}", self.prefix))
            .map_err(|error| Error::tried("use this as a key in S3", error))
    }

    fn builder(&self) -> Result<AmazonS3Builder> {
        // The library panics at what cannot stand in a URL or a header.
        for (what, text) in [("bucket", &self.name), ("region", &self.region)] {
            if !text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._:".contains(&byte))
            {
                return Err(Error::new(format!("{text:?} is not the name of a {what}")));
            }
        }
        let endpoint = base_url(&self.endpoint, "--s3-endpoint")?;
        let builder = AmazonS3Builder::new()
            .with_http_connector(Transport::new(&endpoint, &self.ca_files, &self.ca_copies)?)
            .with_endpoint(endpoint)
            .with_region(&self.region)
            .with_bucket_name(&self.name)
            // Not every service that speaks S3 has it.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: usize::MAX,
                retry_timeout: RETRY_TIMEOUT,
                ..RetryConfig::default()
            });
        let builder = self.credentials.give(builder)?;
        // Its clients share the keys of the machine's role.
        let keys = builder
            .clone()
            .build()
            .map_err(self.failed("use"))?
            .credentials()
            .clone();
        Ok(builder.with_credentials(keys))
    }

    fn failed<'a>(&'a self, verb: &'a str) -> impl Fn(object_store::Error) -> Error + 'a {
        move |error| {
            let (what, reason) = (
                format!(
                    "cannot {verb} the bucket {} at {}",
                    self.name, self.endpoint
                ),
                reason(&error),
            );
            let hint = match response_of(&error).map(RetryError::status) {
                _ if reason.contains("invalid peer certificate") => {
                    "give its CA, or its own certificate, with --s3-ca-file, and use the name that the certificate has"
                        .to_owned()
                }
                Some(Some(status)) if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS => {
                    "the service is busy or has a fault: try again later".to_owned()
                }
                Some(Some(StatusCode::NOT_FOUND)) => "check the names of the bucket and of the backup".to_owned(),
                Some(None) if !self.credentials.are_of_the_machine() => {
                    "check --s3-endpoint, and that this machine reaches it".to_owned()
                }
                _ => self.credentials.hint(),
            };
            Error::new(what).quoting(&reason).hint(hint)
        }
    }
}

/// Returns how the last attempt at a request has ended.
fn response_of(error: &object_store::Error) -> Option<&RetryError> {
    let first: &(dyn std::error::Error + 'static) = error;
    std::iter::successors(Some(first), |cause| cause.source())
        .find_map(|cause| cause.downcast_ref())
}

fn reason(error: &object_store::Error) -> String {
    let mut cause: &dyn std::error::Error = error;
    while let Some(deeper) = cause.source() {
        cause = deeper;
    }
    cause.to_string().chars().take(MAX_ERROR_CHARS).collect()
}

async fn upload(
    builder: &AmazonS3Builder,
    sums: Checksums,
    key: &Key,
    file: &Path,
) -> Result<(), Failure> {
    let unreadable = |error| Failure::Own(Error::file("read", file, error));
    let source = std::fs::File::open(file).map_err(unreadable)?;
    let next_part = || {
        let mut part = Vec::new();
        (&source)
            .take(PART_BYTES)
            .read_to_end(&mut part)
            .map(|_| part)
            .map_err(unreadable)
    };
    if source.metadata().map_err(unreadable)?.len() <= PART_BYTES {
        let body = next_part()?;
        return Ok(sums
            .of_body(builder, &body)
            .build()?
            .put(key, body.into())
            .await
            .map(drop)?);
    }
    let client = sums.of_parts(builder).build()?;
    let id = client.create_multipart(key).await?;
    let uploaded = async {
        let mut parts = Vec::new();
        loop {
            let part = next_part()?;
            if part.is_empty() {
                return Ok(client.complete_multipart(key, &id, parts).await.map(drop)?);
            }
            parts.push(
                sums.of_body(builder, &part)
                    .build()?
                    .put_part(key, &id, parts.len(), part.into())
                    .await?,
            );
        }
    };
    let uploaded = uploaded.await;
    if uploaded.is_err() {
        // Parts are billed until then. The first error is the one to show.
        let _ = client.abort_multipart(key, &id).await;
    }
    uploaded
}

/// Without a slash at its end.
fn base_url(text: &str, flag: &str) -> Result<String> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url
                .as_str()
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]".contains(&byte))
    };
    let url = Url::parse(text).ok().filter(is_plain);
    let url = url.ok_or_else(|| {
        Error::new(format!("{flag} is not a URL")).hint("write https://HOST[:PORT]")
    })?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}
