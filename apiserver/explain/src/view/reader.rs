//! The caller's view for code that must not block.

use std::sync::Arc;

use crate::cache::Entry;
use crate::caller::Caller;
use crate::objects::Resource;
use crate::registry::Registry;

#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub(super) caller: &'a Caller,
}

impl<'a> Reader<'a> {
    pub fn of(caller: &'a Caller) -> Reader<'a> {
        Reader { caller }
    }

    pub fn registry(self) -> &'a Registry {
        self.caller.cluster.registry()
    }

    /// Those of a namespace that are chosen and that the caller may read, by their names.
    pub async fn chosen(
        self,
        resource: Resource<'_>,
        namespace: &str,
        is_chosen: impl Fn(&Entry) -> bool,
    ) -> Vec<Arc<Entry>> {
        let (group, resource) = resource;
        let Some(all) = self.caller.cluster.snapshot(group, resource) else { return Vec::new() };
        let chosen: Vec<Arc<Entry>> = all.in_namespace(namespace).filter(|entry| is_chosen(entry)).cloned().collect();
        let mut readable = Vec::new();
        for entry in chosen {
            if self.caller.may_read(group, resource, entry.namespace(), entry.name()).await {
                readable.push(entry);
            }
        }
        readable
    }
}
