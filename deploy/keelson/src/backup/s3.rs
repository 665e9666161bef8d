//! The four requests to S3 that backups need, with the bucket in the path and Signature Version 4.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use aws_lc_rs::hmac;
use clap::Args;
use reqwest::{Method, RequestBuilder, Response, Url};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::error::{Error, Result};

const ANSWER: Duration = Duration::from_secs(30);
const TRANSFER: Duration = Duration::from_secs(3600);
const LONGEST_ANSWER: usize = 4 << 20;
const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";

#[derive(Args)]
pub struct Server {
    /// Such as https://s3.eu-west-1.amazonaws.com; the keys are taken from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "URL", env = "AWS_ENDPOINT_URL")]
    s3_endpoint: Option<String>,

    /// The bucket's region
    #[arg(long, value_name = "NAME", env = "AWS_REGION", default_value = "us-east-1")]
    s3_region: String,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Bucket {
    endpoint: String,
    region: String,
    key_id: String,
    secret: String,
    pub name: String,
    /// Empty, or with a slash at its end.
    pub prefix: String,
}

impl Bucket {
    /// `place` is `BUCKET/PREFIX`.
    pub fn new(place: &str, server: &Server) -> Result<Self> {
        let mut parts = place.split('/').filter(|part| !part.is_empty());
        let name = parts.next().ok_or_else(|| Error::new("bucket or key is missing").hint("write s3://BUCKET/KEY"))?;
        let endpoint = server.s3_endpoint.as_ref();
        let endpoint = endpoint.ok_or_else(|| Error::new("no server of S3 is named").hint("give --s3-endpoint"))?;
        let variable = |name: &str| {
            std::env::var(name)
                .map_err(|_| Error::new(format!("{name} is not set")).hint("export it, and type `sudo -E`"))
        };
        Ok(Self {
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            region: server.s3_region.clone(),
            key_id: variable("AWS_ACCESS_KEY_ID")?,
            secret: variable("AWS_SECRET_ACCESS_KEY")?,
            name: name.to_owned(),
            prefix: parts.flat_map(|part| [part, "/"]).collect(),
        })
    }

    /// The first thousand that begin so.
    pub async fn names(&self, beginning: &str) -> Result<Vec<String>> {
        let query = format!("?list-type=2&prefix={}", escaped(&format!("{}{beginning}", self.prefix)));
        let listed = self.text(self.send(self.request(Method::GET, &query, Sha256::new())?).await?).await?;
        Ok(elements(&listed, "Key").filter_map(|key| key.rsplit('/').next()).map(str::to_owned).collect())
    }

    pub async fn put(&self, name: &str, file: &Path) -> Result<()> {
        let unreadable = |error| Error::file("read", file, error);
        let mut sum = Sha256::new();
        let length =
            std::fs::File::open(file).and_then(|mut file| std::io::copy(&mut file, &mut sum)).map_err(unreadable)?;
        let body = tokio::fs::File::open(file).await.map_err(unreadable)?;
        let request = self.request(Method::PUT, &self.path(name), sum)?;
        self.send(request.timeout(TRANSFER).header("content-length", length).body(body)).await.map(drop)
    }

    pub async fn get(&self, name: &str, file: &Path) -> Result<()> {
        let unwritable = |error| Error::file("write", file, error);
        let mut answer =
            self.send(self.request(Method::GET, &self.path(name), Sha256::new())?.timeout(TRANSFER)).await?;
        let mut output = std::fs::File::create(file).map_err(unwritable)?;
        while let Some(chunk) = answer.chunk().await.map_err(|error| self.failed(&error))? {
            output.write_all(&chunk).map_err(unwritable)?;
        }
        Ok(())
    }

    pub async fn remove(&self, name: &str) -> Result<()> {
        self.send(self.request(Method::DELETE, &self.path(name), Sha256::new())?).await.map(drop)
    }

    fn path(&self, name: &str) -> String {
        escaped(&format!("/{}{name}", self.prefix)).replace("%2F", "/")
    }

    /// `rest` follows the bucket in the URL; a query in it is sorted.
    fn request(&self, method: Method, rest: &str, body: Sha256) -> Result<RequestBuilder> {
        let url = Url::parse(&format!("{}/{}{rest}", self.endpoint, escaped(&self.name)))
            .map_err(|error| self.failed(&error))?;
        let (sum, time) = (hex::encode(body.finalize()), jiff::Timestamp::now().strftime("%Y%m%dT%H%M%SZ").to_string());
        let authorization = self.authorization(&method, &url, &sum, &time);
        let client = reqwest::Client::builder().connect_timeout(ANSWER).redirect(reqwest::redirect::Policy::none());
        let request = client.build().map_err(|error| self.failed(&error))?.request(method, url).timeout(ANSWER);
        Ok(request
            .header("x-amz-content-sha256", sum)
            .header("x-amz-date", time)
            .header("authorization", authorization))
    }

    fn authorization(&self, method: &Method, url: &Url, sum: &str, time: &str) -> String {
        let headers = format!("host:{}\nx-amz-content-sha256:{sum}\nx-amz-date:{time}\n", url.authority());
        let request = [method.as_str(), url.path(), url.query().unwrap_or_default(), &headers, SIGNED_HEADERS, sum];
        let scope = format!("{}/{}/s3/aws4_request", &time[..8], self.region);
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex::encode(Sha256::digest(request.join("\n"))));
        let mut signature = format!("AWS4{}", self.secret).into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &signature), part.as_bytes()).as_ref().to_vec();
        }
        let (id, signature) = (&self.key_id, hex::encode(signature));
        format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}")
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response> {
        let answer = request.send().await.map_err(|error| self.failed(&error))?;
        let status = answer.status();
        if status.is_success() {
            return Ok(answer);
        }
        let text = self.text(answer).await?;
        let why: Vec<&str> = elements(&text, "Code").chain(elements(&text, "Message")).collect();
        Err(Error::new(format!("{} responded with {status}: {}", self.endpoint, why.join(": ")))
            .hint("check bucket, name, --s3-region, the keys and this machine's clock"))
    }

    async fn text(&self, mut answer: Response) -> Result<String> {
        let mut text = Vec::new();
        while let Some(chunk) = answer.chunk().await.map_err(|error| self.failed(&error))? {
            text.extend_from_slice(&chunk);
            if text.len() > LONGEST_ANSWER {
                return Err(Error::new(format!("the response of {} is larger than any of S3", self.endpoint)));
            }
        }
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    fn failed(&self, mut error: &dyn std::error::Error) -> Error {
        while let Some(cause) = error.source() {
            error = cause;
        }
        Error::tried(format!("reach {}", self.endpoint), error).hint("check --s3-endpoint")
    }
}

fn escaped(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") }).collect()
}

/// The texts of all elements of a name, with entities as they stand.
fn elements<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split('<').filter_map(move |part| part.strip_prefix(name)?.strip_prefix('>'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazons_example_of_a_listing_gets_its_signature() {
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".to_owned();
        let bucket = Bucket { region: "us-east-1".to_owned(), secret, ..Bucket::default() };
        let url = Url::parse("https://examplebucket.s3.amazonaws.com/?max-keys=2&prefix=J").expect("a URL");
        let signed = bucket.authorization(&Method::GET, &url, &hex::encode(Sha256::digest("")), "20130524T000000Z");
        assert!(signed.ends_with("=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"), "{signed}");
    }

    #[test]
    fn keys_are_escaped_and_found() {
        assert_eq!(Bucket { prefix: "a b/".to_owned(), ..Bucket::default() }.path("ü+~"), "/a%20b/%C3%BC%2B~");
        assert!(elements("<KeyCount>2</KeyCount><Key>a</Key><Key>b/c</Key>", "Key").eq(["a", "b/c"]));
    }
}
