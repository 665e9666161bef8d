//! Keeps containerd from deleting the shims of ended containers when it starts.
//!
//! Only its shim knows the exit code of a container that ends while containerd is down. Since 1.7,
//! a starting containerd takes a shim without processes for leaked and deletes it, unless its store
//! of sandboxes has a record with the task's ID (`loadShim` in `runtime/v2/shim_load.go`). So each
//! container gets such a record. Nothing else reads it, except the CRI plugin.
//!
//! Asking the shims before containerd starts would miss a container that ends in between, and
//! waiting on them needs a live agent.

use std::collections::HashSet;

use containerd_client::services::v1::PluginsRequest;
use containerd_client::services::v1::sandbox::{
    StoreCreateRequest, StoreDeleteRequest, StoreListRequest,
};
use containerd_client::types::Sandbox;
use containerd_client::types::sandbox::Runtime;
use tonic::{Code, Status};

use crate::{Containerd, Error, failed};

/// Marks our records.
const LABEL: &str = "keelson.dev/keeps-shim";

impl Containerd {
    /// Returns the IDs of the tasks whose shims are kept, or `None` if this containerd must get no
    /// records: 1.6 has no such store, and the CRI plugin may refuse to start with a record that is
    /// not its own. Keelson's own containerd has no CRI.
    pub async fn kept_shims(&self) -> Result<Option<HashSet<String>>, Error> {
        let cri = PluginsRequest {
            filters: vec!["type==io.containerd.grpc.v1,id==cri".to_owned()],
        };
        let plugins = self
            .introspection()
            .plugins(cri)
            .await
            .map_err(failed("listing plugins"))?;
        if !plugins.into_inner().plugins.is_empty() {
            return Ok(None);
        }
        let listed = unless(
            Code::Unimplemented,
            self.sandboxes().list(StoreListRequest::default()).await,
        );
        let Some(listed) = listed.map_err(failed("listing sandbox records"))? else {
            return Ok(None);
        };
        let ours = listed
            .into_inner()
            .list
            .into_iter()
            .filter(|record| record.labels.contains_key(LABEL));
        Ok(Some(ours.map(|record| record.sandbox_id).collect()))
    }

    /// Has containerd keep the task's shim until the task is deleted. `runtime` is the name of the
    /// shim.
    pub async fn keep_shim(&self, task_id: &str, runtime: &str) -> Result<(), Error> {
        let record = Sandbox {
            sandbox_id: task_id.to_owned(),
            runtime: Some(Runtime {
                name: runtime.to_owned(),
                options: None,
            }),
            labels: [(LABEL.to_owned(), "true".to_owned())].into(),
            ..Sandbox::default()
        };
        let created = self
            .sandboxes()
            .create(StoreCreateRequest {
                sandbox: Some(record),
            })
            .await;
        unless(Code::AlreadyExists, created)
            .map(drop)
            .map_err(failed("creating sandbox record"))
    }

    /// Removes the record of [`Containerd::keep_shim`], if there is one.
    pub async fn release_shim(&self, task_id: &str) -> Result<(), Error> {
        match self
            .sandboxes()
            .delete(StoreDeleteRequest {
                sandbox_id: task_id.to_owned(),
            })
            .await
        {
            Err(status) if !matches!(status.code(), Code::NotFound | Code::Unimplemented) => {
                Err(failed("removing sandbox record")(status))
            }
            _ => Ok(()),
        }
    }
}

fn unless<T>(harmless: Code, outcome: Result<T, Status>) -> Result<Option<T>, Status> {
    outcome.map(Some).or_else(|status| {
        if status.code() == harmless {
            Ok(None)
        } else {
            Err(status)
        }
    })
}
