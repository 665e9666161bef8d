//! Deletes an object that cannot be decrypted or decoded (KEP-3926). Nobody knows its finalizers,
//! and admission cannot see it.

use apiserver_auth::request_info::RequestInfo;
use apiserver_cluster::request::{Reply, Request};
use apiserver_registry::DeleteOptions;
use apiserver_storage::{Outcome, Write};
use keelson_grpc::etcdserverpb::RangeRequest;
use keelson_objects::field::FieldError;
use keelson_objects::status::{Status, StatusError};

use super::delete_options::{IGNORE_READ_ERRORS, invalid};
use super::{Pipeline, author};

impl Pipeline {
    pub(super) async fn delete_unreadable(
        &self,
        request: &Request,
        options: &DeleteOptions,
    ) -> Result<Reply, StatusError> {
        let Request {
            kind,
            namespace,
            name,
            user,
            ..
        } = request;
        let reject = |why: &str| {
            Err(invalid(FieldError::invalid(
                &IGNORE_READ_ERRORS.into(),
                true,
                why,
            )))
        };
        let DeleteOptions {
            grace_period_seconds: None,
            uid: None,
            resource_version: None,
            propagation_policy: None,
            orphan_dependents: None,
            dry_run,
        } = options
        else {
            return reject("cannot be set together with any option but dryRun");
        };
        self.authorize_request(
            user,
            &RequestInfo {
                verb: "unsafe-delete-ignore-read-errors",
                ..request.info()
            },
        )
        .await?;

        let (resource, key) = (kind.as_group_resource(), kind.storage_key(namespace, name));
        let stored = self
            .store
            .range(RangeRequest {
                key: key.clone().into(),
                ..Default::default()
            })
            .await?
            .kvs
            .pop();
        let stored = stored.ok_or_else(|| StatusError::not_found(&resource, name))?;
        if apiserver_storage::undecryptable(&stored.value).is_some() {
            // The object is whole if only a KMS plugin is down.
            self.store
                .encryption_health()
                .map_err(|error| StatusError::service_unavailable(error.to_string()))?;
        } else if apiserver_cache::decode(
            kind,
            &kind.relative_key(namespace, name),
            &stored.value,
            stored.mod_revision,
        )
        .is_ok()
        {
            return reject(
                "is exclusively used to delete corrupt object(s), try again by removing this option",
            );
        }
        if !dry_run {
            let write = Write {
                key,
                expected: stored.mod_revision,
                value: None,
                guard: None,
                extra_operations: Vec::new(),
                lease: 0,
            };
            let author = self
                .cache
                .tap()
                .is_open()
                .then(|| author::of(request, kind, None, None))
                .flatten();
            if let Outcome::Refused { .. } =
                self.store.commit_essential(&write, author.as_ref()).await?
            {
                return Err(StatusError::stale(&resource, name));
            }
        }
        Ok(Reply::bytes(
            200,
            Status::deleted(&resource, name, "").to_bytes().into(),
        ))
    }
}
