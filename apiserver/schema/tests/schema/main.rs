//! The codecs and patches through the crate's public API.

mod kubectl_messages;
mod long_keys;
mod round_trip;
mod upstream_corpus;
