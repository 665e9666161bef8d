//! One HTTP/1.1 request on a connection of its own.

use std::io::{self, BufRead, BufReader, Read, Write};

use super::Result;

pub struct Reply {
    pub code: u16,
    /// The names in lower case.
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Reply {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }
}

/// Sends the request and reads the whole response.
pub fn exchange(
    stream: impl Read + Write,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<Reply> {
    let (mut response, mut rest) = begin(stream, method, target, headers, body)?;
    rest.read_to_end(&mut response.body)?;
    Ok(response)
}

/// Sends the request and reads the head of the response. Its body is left to be read.
pub fn begin<Stream: Read + Write>(
    mut stream: Stream,
    method: &str,
    target: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> Result<(Reply, Body<Stream>)> {
    let mut request = format!(
        "{method} {target} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes())?;
    stream.write_all(body)?;
    stream.flush()?;

    let mut reader = BufReader::new(stream);
    let mut line = || -> Result<String> {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    };
    let code = line()?
        .split(' ')
        .nth(1)
        .ok_or("a response has a code")?
        .parse()?;
    let mut response = Reply {
        code,
        headers: Vec::new(),
        body: Vec::new(),
    };
    while let Some((name, value)) = line()?.split_once(':') {
        response
            .headers
            .push((name.to_lowercase(), value.trim().to_owned()));
    }
    let has_chunks = response.header("transfer-encoding") == Some("chunked");
    let left = if has_chunks || method == "HEAD" {
        0
    } else {
        response
            .header("content-length")
            .ok_or("a response tells its length")?
            .parse()?
    };
    Ok((
        response,
        Body {
            reader,
            left,
            has_chunks,
        },
    ))
}

pub struct Body<Stream> {
    reader: BufReader<Stream>,
    /// Bytes of the body, or of the chunk that has begun.
    left: usize,
    has_chunks: bool,
}

impl<Stream: Read> Read for Body<Stream> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 && self.has_chunks {
            // An empty line ends the chunk before.
            let mut size = String::new();
            while size.trim().is_empty() && self.reader.read_line(&mut size)? > 0 {}
            self.left = usize::from_str_radix(size.trim(), 16).map_err(io::Error::other)?;
            self.has_chunks = self.left > 0;
        }
        let count = self.left.min(buffer.len());
        self.reader.read_exact(&mut buffer[..count])?;
        self.left -= count;
        Ok(count)
    }
}
