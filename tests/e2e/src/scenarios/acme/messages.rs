//! HTTP messages, as the proxy and the mock of Cloudflare have them.

use std::collections::HashMap;

use serde_json::Value;

pub struct Request {
    pub method: String,
    pub target: String,
    pub headers: HashMap<String, String>,
    pub body: Vec<u8>,
}

impl Request {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

pub struct Response {
    pub status: u16,
    pub headers: String,
    pub body: Vec<u8>,
}

impl Response {
    pub fn json(status: u16, body: &Value) -> Response {
        Response {
            status,
            headers: "content-type: application/json\r\n".into(),
            body: body.to_string().into_bytes(),
        }
    }
}
