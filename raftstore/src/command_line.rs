//! The whole command line: [`Options`], which was released and cannot grow, and the flags that came later.

use std::path::PathBuf;

use clap::{ArgAction, Parser};

use crate::Options;

/// Keelson's store: a replicated key-value store that serves etcd's v3 API.
#[derive(Parser)]
#[command(
    name = "raftstore",
    version = keelson_process::version::text(),
    after_help = "See also `raftstore snapshot --help` and `raftstore recover --help`."
)]
pub struct CommandLine {
    #[command(flatten)]
    pub options: Options,
    /// File in which the member notes its ID and the other members. Outside --data-dir, it keeps a member whose disk did not mount from
    /// starting empty [default: record.json in --data-dir].
    #[arg(long, value_name = "FILE")]
    pub member_record: Option<PathBuf>,
    /// Vote and keep the data, but lead only until another member has caught up. The client URLs are advertised with the prefix
    /// `witness+`, so that clients do not take them for endpoints.
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = ArgAction::Set)]
    pub witness: bool,
}
