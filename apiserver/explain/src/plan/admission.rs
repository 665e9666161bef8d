//! Whether writes would be let in: by a dry run of the real request, in which admission also sees
//! what the plan has written before, and by copies of the quotas, since the real ones know nothing
//! of what the plan has freed or taken.

use std::collections::HashMap;
use std::sync::Arc;

use apiserver_admission::assumed::Assumed;
use apiserver_admission::quota::charge::{Purchase, charge, count, limits};
use apiserver_cluster::request::Request;
use apiserver_pipeline::conform;
use apiserver_registry::Kind;
use apiserver_validation::fields::{Fields, FieldsMut};
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::effects::Type;
use crate::objects::{ACCOUNTS, PODS, QUOTAS, Ref, group_and_kind};
use crate::view::{Sender, View, parsed};

/// The pods of a StatefulSet all differ, so remembering each is of no use.
const KNOWN_BYTES: usize = 64 << 10;

pub struct Admission<'a> {
    view: &'a View,
    /// What the plan has created or changed, but for the pods of workloads.
    pub written: HashMap<Ref, Value>,
    /// The objects of the plan's file, as the admission plugins read them.
    pub assumed: Arc<Assumed>,
    /// The ResourceQuotas, keyed by namespace.
    quotas: HashMap<String, Vec<Value>>,
    /// Cached admission results, keyed by the pod as its controller made it, because most pods of a
    /// workload are equal.
    known: HashMap<String, Result<Value, String>>,
}

pub type Rejection = (Type, String);

impl<'a> Admission<'a> {
    pub fn new(view: &'a View) -> Admission<'a> {
        let (written, assumed, quotas, known) = Default::default();
        Admission {
            view,
            written,
            assumed,
            quotas,
            known,
        }
    }

    /// An object of the plan's file that its dry run has returned. Later dry runs see it.
    pub fn write(&mut self, kind: &Kind, object: Value) -> Result<(), StatusError> {
        self.view.memory.take(&object, 1)?;
        Arc::make_mut(&mut self.assumed).insert(kind, &object)?;
        let this = Ref::of(&object);
        self.written.insert(this.clone(), object.clone());
        match group_and_kind(&object) {
            ("", "ResourceQuota") => self.set_quota(object),
            ("", "Namespace") if self.view.outline(ACCOUNTS, &this.name, "default").is_none() => {
                // A controller creates it at once.
                let account = json!({ "metadata": { "name": "default", "namespace": this.name } });
                Arc::make_mut(&mut self.assumed).insert(&*self.view.kind(ACCOUNTS)?, &account)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// An object as it would be stored if a controller created it now.
    pub fn admit(&mut self, object: &Value) -> Result<Value, Rejection> {
        let (kind, admitted) = self.admit_uncharged(object)?;
        self.charge(&kind, &admitted, None).map(|()| admitted)
    }

    /// The same without the quotas.
    pub fn admit_uncharged(&mut self, object: &Value) -> Result<(Arc<Kind>, Value), Rejection> {
        let unknown = || {
            (
                Type::Rejected,
                format!("the cluster has no kind {}", meta::kind(object)),
            )
        };
        let kind = self.view.kind_of(object).ok_or_else(unknown)?;
        let key = object.to_string();
        if !self.known.contains_key(&key) {
            if self.known.keys().map(String::len).sum::<usize>() > KNOWN_BYTES {
                self.known.clear();
            }
            let admitted = self
                .as_controller(&kind, object)
                .map_err(|error| error.to_string());
            self.known.insert(key.clone(), admitted);
        }
        let admitted = self.known[&key]
            .clone()
            .map_err(|message| (Type::Rejected, message))?;
        Ok((kind, admitted))
    }

    fn as_controller(&self, kind: &Arc<Kind>, object: &Value) -> Result<Value, StatusError> {
        let request = Request::to_create(kind, meta::namespace(object), "", object);
        match self
            .view
            .dry_run(self.assumed.clone(), Sender::Controller, request.clone())
        {
            // It is found out last, when all else is well, and the plan may have deleted the object
            // of that name.
            Err(failure) if failure.is_already_exists() => {
                let mut object = object.clone();
                conform(kind, "", &mut object)?;
                self.view.admitted(self.assumed.clone(), request, object)
            }
            outcome => outcome,
        }
    }

    fn quotas(&mut self, namespace: &str) -> &mut Vec<Value> {
        self.quotas
            .entry(namespace.to_owned())
            .or_insert_with(|| self.view.memory.keep(self.view.outlines(QUOTAS, namespace)))
    }

    pub fn charge(
        &mut self,
        kind: &Kind,
        object: &Value,
        old: Option<&Value>,
    ) -> Result<(), Rejection> {
        let (purchase, namespace) = (
            Purchase {
                kind,
                object,
                old,
                now: self.view.now,
            },
            meta::namespace(object),
        );
        if !kind.namespaced() {
            return Ok(());
        }
        let is_visible = self.view.may_list(QUOTAS, namespace);
        let quotas = self.quotas(namespace);
        let charged = quotas.iter().map(|quota| match charge(quota, &purchase) {
            Ok(charged) => Ok(charged.unwrap_or_else(|| quota.clone())),
            Err(why) if is_visible => Err((Type::QuotaBlocks, why)),
            Err(_) => Err((Type::QuotaBlocks, "a ResourceQuota rejects it".to_owned())),
        });
        *quotas = charged.collect::<Result<_, _>>()?;
        Ok(())
    }

    pub fn refund(&mut self, pod: &Value) {
        let Ok(kind) = self.view.kind(PODS) else {
            return;
        };
        let purchase = Purchase {
            kind: &kind,
            object: pod,
            old: None,
            now: self.view.now,
        };
        self.quotas(meta::namespace(pod))
            .iter_mut()
            .for_each(|quota| count(quota, &purchase, false));
    }

    /// A quota that is new or has changed, with its usage by the objects that there are, and by
    /// those that the plan has written.
    fn set_quota(&mut self, mut quota: Value) {
        let (view, this, hard) = (
            self.view,
            Ref::of(&quota),
            quota.sub("spec").sub("hard").clone(),
        );
        let used: Value = quota
            .sub("spec")
            .entries("hard")
            .map(|(name, _)| (name.to_owned(), json!("0")))
            .collect();
        quota.put("status", json!({ "hard": hard, "used": used }));
        for kind in view.kinds() {
            if !limits(&quota, &kind) {
                continue;
            }
            let mut add = |object: &Value| {
                count(
                    &mut quota,
                    &Purchase {
                        kind: &kind,
                        object,
                        old: None,
                        now: view.now,
                    },
                    true,
                )
            };
            let stored = view.entries((&kind.group, &kind.resource), &this.namespace);
            parsed(&stored)
                .filter(|it| !self.written.contains_key(&Ref::of(it)))
                .for_each(|it| add(&it));
            let is_counted = |it: &&Value| {
                meta::namespace(it) == this.namespace
                    && group_and_kind(it) == (&*kind.group, &*kind.kind)
            };
            self.written.values().filter(is_counted).for_each(add);
        }
        let quotas = self.quotas(&this.namespace);
        quotas.retain(|other| meta::name(other) != this.name);
        quotas.push(quota);
    }
}
