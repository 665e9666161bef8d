//! Whether new objects would be let in: by a dry run of the real request, and by copies of the quotas, since the real ones know
//! nothing of what the plan has freed or taken.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::{Value, json};

use super::effects::Type;
use crate::fields::{Fields, FieldsMut};
use crate::objects::{CLAIMS, PODS, Ref, Resource};
use crate::pipeline::{Request, conform};
use crate::quota::charge::{Purchase, charge, count};
use crate::registry::Kind;
use crate::view::{Sender, View, parsed};

/// The pods of a StatefulSet all differ, so remembering each is of no use.
const KNOWN_BYTES: usize = 64 << 10;
const QUOTAS: Resource = ("", "resourcequotas");

pub struct Admission<'a> {
    view: &'a View,
    /// What the plan's file creates. The real admission does not know them.
    pub created: HashMap<Ref, Value>,
    /// By namespace.
    quotas: HashMap<String, Vec<Value>>,
    /// By the pod as its controller has made it: most of a workload's are equal.
    known: HashMap<String, Result<Value, String>>,
}

pub type Rejection = (Type, String);

impl<'a> Admission<'a> {
    pub fn new(view: &'a View) -> Admission<'a> {
        Admission { view, created: HashMap::new(), quotas: HashMap::new(), known: HashMap::new() }
    }

    /// The object as a dry run of the request leaves it. `object` stands in where the dry run needs what the plan itself creates.
    pub fn dry_run(&self, sender: Sender, request: Request, object: &Value) -> Result<Value, StatusError> {
        let kind = request.kind.clone();
        let failure = match self.view.dry_run(sender, request) {
            Ok(object) => return Ok(object),
            Err(failure) => failure,
        };
        let message = &failure.status().message;
        let is_lacking = |own: &&Ref| match own.kind.as_str() {
            "Namespace" => message.contains(&format!("namespaces \"{}\" not found", own.name)),
            "ServiceAccount" | "RuntimeClass" => message.contains(&format!("\"{}\" not found", own.name)),
            "PriorityClass" => message.contains(&format!("with name {} was found", own.name)),
            _ => false,
        };
        let Some(lacking) = self.created.keys().find(is_lacking) else { return Err(failure) };
        self.view.note(format!("Admission and validation were not tried for what needs the new {lacking}."));
        self.assumed(&kind, object.clone())
    }

    /// With its defaults, and what admission would add that the scheduler looks at.
    fn assumed(&self, kind: &Kind, mut object: Value) -> Result<Value, StatusError> {
        conform(kind, "", &mut object)?;
        meta::set_text(&mut object, "uid", &uuid::Uuid::new_v4().to_string());
        if kind.kind == "Pod" {
            let name = object.sub("spec").text("priorityClassName");
            let class = self.created.get(&Ref::new("PriorityClass", "", name)).cloned();
            let class = class.or_else(|| self.view.outline(("scheduling.k8s.io", "priorityclasses"), "", name));
            object.object("spec").put("priority", class.and_then(|class| class.int("value")));
        }
        if kind.kind == "PersistentVolumeClaim" {
            let mut classes = self.view.outlines(("storage.k8s.io", "storageclasses"), "");
            let default =
                classes.find(|class| meta::annotation(class, keelson_objects::storage::DEFAULT_CLASS) == Some("true"));
            object.object("spec").put_if_absent("storageClassName", default.as_ref().map(meta::name));
        }
        Ok(object)
    }

    /// A pod or a claim as it would be stored if a controller created it now.
    pub fn admit(&mut self, object: &Value) -> Result<Value, Rejection> {
        let resource = if meta::kind(object) == "Pod" { PODS } else { CLAIMS };
        let kind = self.view.kind(resource).map_err(|error| (Type::Rejected, error.to_string()))?;
        let key = object.to_string();
        if !self.known.contains_key(&key) {
            if self.known.keys().map(String::len).sum::<usize>() > KNOWN_BYTES {
                self.known.clear();
            }
            let admitted = self.as_controller(&kind, object).map_err(|error| error.status().message.clone());
            self.known.insert(key.clone(), admitted);
        }
        let admitted = self.known[&key].clone().map_err(|message| (Type::Rejected, message))?;
        self.charge(&kind, &admitted).map(|()| admitted)
    }

    fn as_controller(&self, kind: &Arc<Kind>, object: &Value) -> Result<Value, StatusError> {
        let request = Request::to_create(kind, meta::namespace(object), "", object);
        match self.dry_run(Sender::Controller, request.clone(), object) {
            // Both are found out last, when all else is well, and both are the plan's own to decide.
            Err(failure) if failure.is_already_exists() || failure.status().message.contains(" quota: ") => {
                let mut object = object.clone();
                conform(kind, "", &mut object)?;
                self.view.admitted(request, object)
            }
            outcome => outcome,
        }
    }

    fn quotas(&mut self, namespace: &str) -> &mut Vec<Value> {
        self.quotas
            .entry(namespace.to_owned())
            .or_insert_with(|| self.view.memory.keep(self.view.outlines(QUOTAS, namespace)))
    }

    pub fn charge(&mut self, kind: &Kind, object: &Value) -> Result<(), Rejection> {
        let (purchase, namespace) = (Purchase { kind, object, old: None, now: self.view.now }, meta::namespace(object));
        let is_visible = self.view.may_list(QUOTAS, namespace);
        let quotas = self.quotas(namespace);
        let charged: Result<Vec<_>, String> = quotas.iter().map(|quota| charge(quota, &purchase)).collect();
        let charged = charged.map_err(|why| {
            (Type::QuotaBlocks, if is_visible { why } else { "a ResourceQuota rejects it".to_owned() })
        })?;
        quotas
            .iter_mut()
            .zip(charged)
            .filter_map(|(quota, charged)| Some((quota, charged?)))
            .for_each(|(quota, charged)| *quota = charged);
        Ok(())
    }

    pub fn refund(&mut self, pod: &Value) {
        let Ok(kind) = self.view.kind(PODS) else { return };
        let purchase = Purchase { kind: &kind, object: pod, old: None, now: self.view.now };
        self.quotas(meta::namespace(pod)).iter_mut().for_each(|quota| count(quota, &purchase, false));
    }

    /// A quota that is new or has changed, with its usage by the pods and claims that there are.
    pub fn set_quota(&mut self, mut quota: Value) {
        let (this, hard) = (Ref::of(&quota), quota.sub("spec").sub("hard").clone());
        let used: Value = quota.sub("spec").entries("hard").map(|(name, _)| (name.to_owned(), json!("0"))).collect();
        quota.put("status", json!({ "hard": hard, "used": used }));
        for resource in [PODS, CLAIMS] {
            let Ok(kind) = self.view.kind(resource) else { continue };
            for object in parsed(&self.view.entries(resource, &this.namespace)) {
                count(&mut quota, &Purchase { kind: &kind, object: &object, old: None, now: self.view.now }, true);
            }
        }
        let quotas = self.quotas(&this.namespace);
        quotas.retain(|other| meta::name(other) != this.name);
        quotas.push(quota);
    }
}
