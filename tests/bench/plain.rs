//! HTTP/1.1 as plain as `wrk` speaks it, usually over TLS. The client shares the CPUs with the
//! server, so its own work is part of every number; an HTTP library's was a fifth of a lone
//! create's time.

use http::Method;
use keelson_harness::Result;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::connection::Server;

/// A response's head ends before this many bytes.
const MAX_HEAD: usize = 16 << 10;
pub const JSON: &str = "application/json";
pub const END_OF_HEAD: &[u8] = b"\r\n\r\n";

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub struct PlainConnection {
    stream: Box<dyn Stream>,
    request: Vec<u8>,
    /// What has come since the last request.
    response: Vec<u8>,
    pub content_type: &'static str,
    authorization: String,
}

impl PlainConnection {
    pub async fn open(server: &Server) -> Result<Self> {
        Ok(Self {
            authorization: server.authorization.clone(),
            ..Self::over(server.stream().await?)
        })
    }

    pub fn over(stream: impl Stream + 'static) -> Self {
        Self {
            stream: Box::new(stream),
            request: Vec::new(),
            response: Vec::with_capacity(MAX_HEAD),
            content_type: JSON,
            authorization: String::new(),
        }
    }

    /// Sends a request and reads the whole response; a response that is no success is an error.
    pub async fn call(&mut self, method: &Method, path: &str, body: &[u8]) -> Result<()> {
        let head = self.open_response(method, path, body).await?;
        let length = content_length(&self.response[..head]);
        // Upstream sends what is larger than 2 KiB in chunks. JSON has no line breaks that could be
        // taken for their end.
        while length.map_or(!self.response.ends_with(b"\r\n0\r\n\r\n"), |length| {
            self.response.len() < head + length
        }) {
            self.read().await?;
        }
        succeeded(&self.response).map_err(|error| format!("{path}: {error}").into())
    }

    /// Sends a request and reads the response's head: how long it is. A part of the body may have
    /// come with it.
    async fn open_response(&mut self, method: &Method, path: &str, body: &[u8]) -> Result<usize> {
        self.request.clear();
        let head = typed_head(
            method,
            path,
            self.content_type,
            &self.authorization,
            body.len(),
        );
        self.request.extend_from_slice(head.as_bytes());
        self.request.extend_from_slice(body);
        self.stream.write_all(&self.request).await?;
        self.stream.flush().await?;
        self.response.clear();
        loop {
            if let Some(end) = find(&self.response, END_OF_HEAD) {
                return Ok(end + END_OF_HEAD.len());
            }
            if self.response.len() > MAX_HEAD {
                return Err(format!("{path}: the response's head has no end").into());
            }
            self.read().await?;
        }
    }

    /// Waits for more of the response.
    async fn read(&mut self) -> Result<()> {
        match self.stream.read_buf(&mut self.response).await? {
            0 => Err("the server ended the connection".into()),
            _ => Ok(()),
        }
    }
}

/// Whether a response that begins like this is a success.
pub fn succeeded(response: &[u8]) -> Result<()> {
    match response.get(9) {
        Some(b'2') => Ok(()),
        _ => Err(String::from_utf8_lossy(response).into_owned().into()),
    }
}

/// A request as it begins.
pub fn head(method: &Method, path: &str, length: usize) -> String {
    typed_head(method, path, JSON, "", length)
}

fn typed_head(
    method: &Method,
    path: &str,
    content_type: &str,
    authorization: &str,
    length: usize,
) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nAccept: application/json\r\n\
         {authorization}Content-Type: {content_type}\r\nContent-Length: {length}\r\n\r\n"
    )
}

pub fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    bytes
        .windows(wanted.len())
        .position(|window| window == wanted)
}

fn content_length(head: &[u8]) -> Option<usize> {
    const NAME: &[u8] = b"content-length:";
    let line = head.split(|byte| *byte == b'\n').find(|line| {
        line.get(..NAME.len())
            .is_some_and(|name| name.eq_ignore_ascii_case(NAME))
    })?;
    std::str::from_utf8(&line[NAME.len()..])
        .ok()?
        .trim()
        .parse()
        .ok()
}
