//! nftables by netlink: what the CNI plugin and the node's proxy write into the kernel, without a
//! program in between.
//!
//! The names are those of `nft`: a [`Table`] holds [`Chain`]s of [`Rule`]s, and [`Set`]s (which are
//! maps if their elements have a value) of [`Element`]s. A [`Batch`] collects what is to change and
//! takes effect together or not at all. The functions in [`dump`] say what is in the kernel now.
//! Everything that is written here can be read by `nft list ruleset`. What that prints can be
//! loaded again if each rule itself matches the protocols whose fields it reads.
//!
//! ```no_run
//! use keelson_nftables::{Batch, Chain, DataType, Element, Family, Hook, Rule, Set, Table, Verdict, fields::*};
//!
//! let table = Table::new(Family::Ipv4, "example");
//! let blocked = Set::new("blocked", &[DataType::Ipv4Address, DataType::Port]);
//! let mut batch = Batch::default();
//! batch.add_table(&table);
//! batch.add_set(&table, &blocked);
//! batch.add_elements(&table, &blocked, [Element::new((std::net::Ipv4Addr::new(192, 0, 2, 1), 80u16))]);
//! batch.add_chain(&table, &Chain::filter("forward", Hook::Forward, 0));
//! // ip daddr . th dport @blocked drop
//! batch.add_rule(&table, "forward", &Rule::new().among(&[ip::DADDR, th::DPORT], &blocked).verdict(Verdict::Drop));
//! batch.commit()?;
//! # Ok::<(), keelson_nftables::Error>(())
//! ```
//!
//! The numbers are those of linux/netfilter/nf_tables.h and nfnetlink.h.

#![forbid(unsafe_code)]

mod actions;
pub mod barriers;
mod batch;
mod chain;
mod connection;
pub mod conntrack;
mod data;
mod data_type;
pub mod dump;
mod element;
mod error;
pub mod fields;
pub mod forwarding;
mod ip_version;
mod monitor;
mod rule;
mod set;
mod socket;
pub mod tally;
mod typeof_data;
mod wire;

pub use batch::{Batch, DELETE_RULE, FLAG_APPEND, FLAG_CREATE, NEW_CHAIN, NEW_RULE, NEW_TABLE};
pub use chain::{Chain, Family, Hook, Table, Verdict, priority};
pub use connection::Connection;
pub use data::Data;
pub use data_type::DataType;
pub use dump::rule_user_data;
pub use element::{Element, Value};
pub use error::Error;
pub use fields::Field;
pub use ip_version::IpVersion;
pub use monitor::Monitor;
pub use rule::{Comparison, Limit, Reject, Rule};
pub use set::Set;
pub use wire::Attributes;
