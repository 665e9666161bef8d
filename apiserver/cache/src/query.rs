//! What a request says beside its path and body.

/// The query options of the API, under their own names.
#[derive(Debug, Clone, Default)]
pub struct Options {
    pub label_selector: String,
    pub field_selector: String,
    pub resource_version: String,
    pub resource_version_match: String,
    pub limit: i64,
    /// A page also ends before it has more JSON than this, unless it would be empty. The gRPC
    /// listener sets it, not a client.
    pub page_bytes: Option<usize>,
    pub continue_token: String,
    pub send_initial_events: Option<bool>,
    pub allow_watch_bookmarks: bool,
    pub timeout_seconds: i64,
    pub dry_run: bool,
    pub field_manager: String,
    pub force: bool,
    pub field_validation: String,
    pub grace_period_seconds: Option<i64>,
    pub propagation_policy: Option<String>,
    pub orphan_dependents: Option<bool>,
    /// The caller is one of the cluster's components, which continue the trace that an object
    /// carries.
    pub with_trace: bool,
    /// The `apiVersion` that the caller spoke, if the request was translated to that of the stored
    /// kind.
    pub translated_from: Option<String>,
}

impl Options {
    /// A DELETE that has a body says there how it is meant.
    pub fn forget_delete_options(&mut self) {
        (
            self.grace_period_seconds,
            self.propagation_policy,
            self.orphan_dependents,
        ) = (None, None, None);
        self.dry_run = false;
    }
}
