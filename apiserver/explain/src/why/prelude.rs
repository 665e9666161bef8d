//! What every check works with: the typed objects, the causes, and the inquiry.

pub use apiserver_cache::Entry;

pub use super::causes::AdmissionCause::*;
pub use super::causes::ManifestCause::*;
pub use super::causes::NetworkCause::*;
pub use super::causes::NodeCause::*;
pub use super::causes::ObjectCause::*;
pub use super::causes::PodCause::*;
pub use super::causes::RouteCause::*;
pub use super::causes::StorageCause::*;
pub use super::causes::WorkloadCause::*;
pub use super::causes::words::*;
pub use super::causes::*;
pub use super::finding::{Finding, Locate, LogSource, Problem};
pub(super) use super::inquiry::Inquiry;
pub use super::recorded::{Obstacle, ProbeError, PullError, Rejection, StartError};
pub(super) use super::{recorded, triage};
pub use crate::model::*;
pub use crate::objects::*;
pub use crate::view::{Lookup, Visible};
