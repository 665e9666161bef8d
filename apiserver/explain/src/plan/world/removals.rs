//! Whether admission lets objects be deleted and pods be evicted.

use std::time::{Duration, Instant};

use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

use super::World;
use crate::objects::group_and_kind;
use crate::plan::effects::{NEW, Type};
use crate::view::Sender;

/// For all of one plan. A webhook may be called for each of thousands of objects.
const MAX_DRY_RUN_TIME: Duration = Duration::from_secs(10);

impl World<'_> {
    /// Why the stored object cannot be deleted, as far as the caller may know.
    pub fn rejection_of_deletion(&mut self, sender: Sender, object: &Value) -> Option<String> {
        let (view, assumed, (group, kind)) = (
            self.view,
            self.admission.assumed.clone(),
            group_and_kind(object),
        );
        let kind = view
            .kind_named(group, kind)
            .filter(|_| !meta::name(object).contains(NEW))?;
        let rejection = self.within_time(|| view.admit_deletion(assumed, sender, &kind, object))?;
        Some(
            match view.may_read(
                (group, &kind.resource),
                meta::namespace(object),
                meta::name(object),
            ) {
                true => rejection,
                false => "admission refuses to delete an object that you may not read".to_owned(),
            },
        )
    }

    /// For a caller who may read and evict the pod.
    pub fn rejection_of_eviction(&mut self, pod: &Value) -> Option<String> {
        let view = self.view;
        self.within_time(|| view.admit_eviction(pod))
    }

    fn within_time(&mut self, admit: impl FnOnce() -> Result<(), StatusError>) -> Option<String> {
        let (before, began) = (self.time_on_removals?, Instant::now());
        let rejection = admit().err().map(|error| error.to_string());
        self.time_on_removals =
            Some(before + began.elapsed()).filter(|spent| *spent < MAX_DRY_RUN_TIME);
        rejection
    }

    pub(super) fn report_unchecked_removals(&mut self) {
        let last = self
            .effects
            .iter()
            .rfind(|effect| matches!(effect.r#type, Type::Deleted | Type::PodEnds));
        if let (None, Some(last)) = (self.time_on_removals, last) {
            let message =
                "whether admission lets it and others go: asking for all of them takes too long";
            self.report_ref(Type::Unforeseen, last.object.clone(), message);
        }
    }
}
