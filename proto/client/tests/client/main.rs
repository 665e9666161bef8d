//! The client against a server over gRPC.

mod leader;
mod wire;
