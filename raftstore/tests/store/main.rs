//! raftstore as a process, asked by real clients: etcdctl and gRPC.

mod bad_input;
mod clock;
mod cluster;
mod damage;
mod differential;
mod durability;
mod harness;
mod interoperability;
mod large;
mod operators;
mod renewals;
mod retention;
mod slow_disk;
mod socket;
mod space;
mod stalls;
mod tls;
mod watching;
mod witness;
