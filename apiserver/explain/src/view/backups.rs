//! The state of a claim's backups, which its team may know although it comes from a
//! PersistentVolume.

use apiserver_cache::Entry;
use apiserver_validation::fields::Fields;
use keelson_objects::meta;
use keelson_volumes::backups::{ClaimReport, Report};

use super::Visible;
use crate::objects::{NAMESPACES, VOLUMES};

impl Visible {
    /// Returns the state of a claim that the caller may read. It has details only if the caller may
    /// also read the volume.
    pub fn backup_of(&self, claim: &Entry) -> Option<ClaimReport> {
        let claim = claim.value().ok()?;
        let (namespace, name) = (
            meta::namespace(&claim).to_owned(),
            meta::name(&claim).to_owned(),
        );
        let unchecked = |resource, name: &str| self.source.entry(resource, "", name)?.value().ok();
        let volume = unchecked(VOLUMES, claim.sub("spec").text("volumeName"));
        let report = Report::of(
            &claim,
            volume.as_ref(),
            unchecked(NAMESPACES, &namespace).as_ref(),
            self.now,
        );
        let is_whole = report.place.is_none()
            || volume.is_some_and(|it| self.may_read(VOLUMES, "", meta::name(&it)));
        Some(ClaimReport {
            namespace,
            name,
            report: if is_whole { report } else { report.redacted() },
        })
    }
}
