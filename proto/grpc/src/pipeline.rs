//! The limits of keelson.store.v1's pipeline, on which the store and its clients agree.

/// The largest message of calls that a store reads. A larger one ends the stream.
pub const MAX_MESSAGE_BYTES: usize = MAX_CALL_BYTES + (64 << 10);
/// The largest call that a client may send, which is the highest value of the store's
/// `--max-request-bytes`.
pub const MAX_CALL_BYTES: usize = 4 << 20;
/// A message with several calls has at most this size. A message of answers ends with the one that
/// brings it to this size.
pub const BATCH_BYTES: usize = 1 << 20;
/// The number of calls of one stream that may be in flight.
pub const MAX_CALLS_IN_FLIGHT: usize = 4096;
/// No further message of a stream is sent or read while its calls in flight have this size.
pub const MAX_BYTES_IN_FLIGHT: usize = 8 << 20;
