//! What every check works with: the typed objects, the causes, and the inquiry.

pub use super::causes::{AdmissionCause::*, ManifestCause::*, NetworkCause::*, NodeCause::*, ObjectCause::*};
pub use super::causes::{PodCause::*, RouteCause::*, StorageCause::*, WorkloadCause::*, words::*, *};
pub use super::finding::{Finding, Locate, LogSource, Problem};
pub use super::recorded::{Obstacle, ProbeError, PullError, Rejection, StartError};
pub(super) use super::{inquiry::Inquiry, recorded, triage};
pub use crate::view::{Lookup, Visible};
pub use crate::{cache::Entry, model::*, objects::*};
