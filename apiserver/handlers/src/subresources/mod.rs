//! Subresources that are more than another view of their object: one object in, one out.

pub mod binding;
pub mod eviction;
pub mod token;

use apiserver_cluster::request::Reply;
use keelson_objects::status::Status;

/// 201 with a Status: what was asked is done, and there is nothing to show.
fn created() -> Reply {
    created_with(None)
}

fn created_with(message: Option<String>) -> Reply {
    let mut status = Status::success().to_value();
    if let Some(message) = message {
        status["message"] = message.into();
    }
    status["code"] = 201.into();
    Reply::value(201, &status)
}
