//! A name that stands for another: an ExternalName Service, or a name that a rule rewrites.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Record;

use super::super::records::Records;
use super::super::request::Request;
use super::super::response::{MAX_PACKET, Response};

/// The way from the name that was asked for to one that others know.
pub struct Alias {
    /// CNAMEs, each of the name that the one before leads to. A rewrite has none, because the
    /// client does not see it.
    pub steps: Vec<Record>,
    pub target: Request,
}

impl Alias {
    /// A response that only says where the name leads.
    pub fn alone(self, request: &Request) -> Response {
        Records {
            answers: self.steps,
            ..Records::default()
        }
        .encode(request)
    }

    /// The whole response, from the one about the target after `age` seconds in a cache.
    pub fn join(self, request: &Request, response: &Response, age: u32) -> Response {
        let mut packet = Vec::new();
        let written = response.write(&self.target, MAX_PACKET, age, 0, &mut packet);
        let Ok(mut rest) = written.and_then(|()| Ok(Message::from_vec(&packet)?)) else {
            return Response::empty(ResponseCode::ServFail);
        };
        let (is_rewrite, target) = (self.steps.is_empty(), self.target.name());
        for record in rest
            .answers
            .iter_mut()
            .filter(|record| is_rewrite && record.name == target)
        {
            record.name = request.name();
        }
        let mut records = Records {
            answers: self.steps,
            authorities: rest.authorities,
            ..Records::default()
        };
        records.answers.extend(rest.answers);
        let joined = records.encode(request);
        let turning = if is_rewrite && response.turning > 0 {
            joined.body.len() / joined.marks.len().max(1)
        } else {
            0
        };
        Response {
            code: response.code,
            is_truncated: rest.metadata.truncation,
            turning,
            ..joined
        }
    }
}
