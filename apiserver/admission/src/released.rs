//! What earlier releases offered, and the code no longer uses.

use crate::chain;
use crate::pipeline::Chain;
use crate::settings::Settings;

/// The [`chain`]: no setting changes it.
pub fn default_chain(_settings: &Settings) -> Chain {
    chain()
}
