//! The checksums that go with a request. A bucket with Object Lock demands one, and not every
//! service knows every kind.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::Md5;
use object_store::ClientOptions;
use object_store::aws::{AmazonS3Builder, Checksum};
use reqwest::header::{HeaderMap, HeaderValue};
use sha2::{Digest as _, Sha256};

#[derive(Clone, Copy)]
pub struct Checksums {
    md5: bool,
    sha256: bool,
}

const NONE: Checksums = Checksums {
    md5: false,
    sha256: false,
};
const MD5: Checksums = Checksums {
    md5: true,
    sha256: false,
};
const SHA256: Checksums = Checksums {
    md5: false,
    sha256: true,
};
const BOTH: Checksums = Checksums {
    md5: true,
    sha256: true,
};

/// The checksum combinations for uploads, in the order in which they are tried. Content-MD5 is as
/// old as S3.
pub const OF_UPLOADS: [Checksums; 4] = [MD5, BOTH, SHA256, NONE];
pub const OF_DELETIONS: [Checksums; 3] = [NONE, MD5, SHA256];

impl Checksums {
    /// For a client that begins or completes an upload in parts.
    pub fn of_parts(self, builder: &AmazonS3Builder) -> AmazonS3Builder {
        if self.sha256 {
            builder.clone().with_checksum_algorithm(Checksum::SHA256)
        } else {
            builder.clone()
        }
    }

    /// For a client that sends this body and no other. The library signs its default headers, and
    /// has no other way to Content-MD5.
    pub fn of_body(self, builder: &AmazonS3Builder, body: &[u8]) -> AmazonS3Builder {
        let mut headers = HeaderMap::new();
        let value =
            |sum: &[u8]| HeaderValue::try_from(STANDARD.encode(sum)).expect("base64 fits a header");
        if self.md5 {
            headers.insert("content-md5", value(&Md5::digest(body)));
        }
        // To a request with a body the library adds it.
        if self.sha256 && body.is_empty() {
            headers.insert("x-amz-checksum-sha256", value(&Sha256::digest(body)));
        }
        self.of_parts(builder)
            .with_client_options(ClientOptions::new().with_default_headers(headers))
    }
}

/// Whether a response asks for other checksums than were sent. One that says that the data does not
/// match them does not.
pub fn are_refused(response: &str) -> bool {
    let response = response.to_ascii_lowercase();
    let names_one = ["checksum", "md5", "invaliddigest", "notimplemented"]
        .iter()
        .any(|word| response.contains(word));
    names_one
        && !["baddigest", "mismatch", "signaturedoesnotmatch"]
            .iter()
            .any(|word| response.contains(word))
}
