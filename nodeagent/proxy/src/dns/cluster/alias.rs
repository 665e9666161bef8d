//! A Service that is another name for something elsewhere.

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Record;

use super::super::answer::{Answer, MAX_PACKET};
use super::super::question::Question;
use super::super::records::Records;

/// The way from the name that was asked for to one that others know.
pub struct Alias {
    /// CNAMEs, each of the name that the one before leads to.
    pub steps: Vec<Record>,
    pub target: Question,
}

impl Alias {
    /// An answer that only says where the name leads.
    pub fn alone(self, question: &Question) -> Answer {
        Records { answers: self.steps, ..Records::default() }.encode(question)
    }

    /// The whole answer, from the one about the target after `age` seconds in a cache.
    pub fn join(self, question: &Question, answer: &Answer, age: u32) -> Answer {
        let mut packet = Vec::new();
        let written = answer.write(&self.target, MAX_PACKET, age, 0, &mut packet);
        let Ok(rest) = written.and_then(|()| Ok(Message::from_vec(&packet)?)) else {
            return Answer::empty(ResponseCode::ServFail);
        };
        let mut records = Records { answers: self.steps, authorities: rest.authorities, ..Records::default() };
        records.answers.extend(rest.answers);
        Answer { code: answer.code, is_truncated: rest.metadata.truncation, ..records.encode(question) }
    }
}
