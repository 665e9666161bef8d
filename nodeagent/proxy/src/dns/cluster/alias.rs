//! A Service that is another name for something elsewhere.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Record;

use super::super::records::Records;
use super::super::request::Request;
use super::super::response::{MAX_PACKET, Response};

/// The way from the name that was asked for to one that others know.
pub struct Alias {
    /// CNAMEs, each of the name that the one before leads to.
    pub steps: Vec<Record>,
    pub target: Request,
}

impl Alias {
    /// A response that only says where the name leads.
    pub fn alone(self, request: &Request) -> Response {
        Records { answers: self.steps, ..Records::default() }.encode(request)
    }

    /// The whole response, from the one about the target after `age` seconds in a cache.
    pub fn join(self, request: &Request, response: &Response, age: u32) -> Response {
        let mut packet = Vec::new();
        let written = response.write(&self.target, MAX_PACKET, age, 0, &mut packet);
        let Ok(rest) = written.and_then(|()| Ok(Message::from_vec(&packet)?)) else {
            return Response::empty(ResponseCode::ServFail);
        };
        let mut records = Records { answers: self.steps, authorities: rest.authorities, ..Records::default() };
        records.answers.extend(rest.answers);
        Response { code: response.code, is_truncated: rest.metadata.truncation, ..records.encode(request) }
    }
}
