//! PersistentVolume (core/v1).

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut, same};
use apiserver_validation::{Errors, Path, files, names, quantity_of, resource_quantity, storage};
use keelson_objects::field::FieldError;
use keelson_volumes::storage::{kept, sized};
use keelson_volumes::{Volume, image, moves};
use serde_json::{Value, json};

use super::persistent_volume_claim::CONTROLLER_MANAGER;
use super::pod::volumes::{self, SourceRule};
use super::pod::{placement, warnings};

/// The sources that a pod's volume can have as well, in upstream's order.
const SHARED: &[&str] = &[
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "storageos",
];
const OWN: &[(&str, SourceRule)] = &[
    ("local", |source, _, path, errors| {
        volumes::need(source, &["path"], path, errors);
        files::no_backsteps(source.text("path"), &path.child("path"), errors);
    }),
    ("csi", csi),
];
const ATTRIBUTES: &str = "volumeAttributesClassName";
const POLICIES: &[&str] = &["Delete", "Recycle", "Retain"];

pub fn kind() -> Kind {
    let column =
        |name, description, read| Column::new(name, "string", description, Cell::Read(read));
    Kind::new("", "v1", "PersistentVolume", "persistentvolumes")
        .cluster_scoped()
        .short_names(&["pv"])
        .columns(vec![
            cells::name_column(),
            column("Capacity", "Its size.", |volume, _| {
                volume
                    .at(&["spec", "capacity", "storage"])
                    .as_str()
                    .unwrap_or("0")
                    .into()
            }),
            column("Access Modes", "How it can be mounted.", |volume, _| {
                storage::short_modes(volume.sub("spec")).into()
            }),
            column(
                "Reclaim Policy",
                "What becomes of it when its claim is gone.",
                |volume, _| {
                    volume
                        .sub("spec")
                        .text("persistentVolumeReclaimPolicy")
                        .into()
                },
            ),
            column("Status", "Whether it has a claim.", |volume, _| {
                storage::phase(volume).into()
            }),
            column("Claim", "The claim that has it.", |volume, _| match volume
                .at(&["spec", "claimRef"])
            {
                Value::Null => "".into(),
                claim => format!("{}/{}", claim.text("namespace"), claim.text("name")).into(),
            }),
            column("StorageClass", "StorageClass of the pv", |volume, _| {
                storage::class(volume).into()
            }),
            column(
                "VolumeAttributesClass",
                "VolumeAttributesClass of the pv",
                |volume, _| {
                    storage::or_unset(volume.sub("spec").text("volumeAttributesClassName")).into()
                },
            ),
            column("Reason", "Why it is in this state.", |volume, _| {
                volume.sub("status").text("reason").into()
            }),
            cells::age_column(),
            column(
                "VolumeMode",
                "Whether it has a file system.",
                |volume, _| storage::or_unset(volume.sub("spec").text("volumeMode")).into(),
            )
            .wide(),
        ])
        .subresource(Subresource::status())
        .strategy(VolumeStrategy)
}

struct VolumeStrategy;

impl Strategy for VolumeStrategy {
    fn warnings(
        &self,
        _context: &Context<'_>,
        volume: &Value,
        _old: Option<&Value>,
    ) -> Vec<String> {
        let (spec, mut all) = (
            volume.sub("spec"),
            Vec::from_iter(storage::class_warning(volume)),
        );
        if spec.text("persistentVolumeReclaimPolicy") == "Recycle" {
            let advice = "Instead, the recommended approach is to use dynamic provisioning.";
            all.push(format!("spec.persistentVolumeReclaimPolicy: The Recycle reclaim policy is deprecated. {advice}"));
        }
        for (index, term) in spec
            .at(&["nodeAffinity", "required"])
            .items("nodeSelectorTerms")
            .iter()
            .enumerate()
        {
            warnings::node_term(
                term,
                format_args!("spec.nodeAffinity.required.nodeSelectorTerms[{index}]"),
                &mut all,
            );
        }
        all
    }

    fn prepare_for_create(&self, context: &Context<'_>, volume: &mut Value) {
        volume.put(
            "status",
            json!({ "phase": "Pending", "lastPhaseTransitionTime": context.now }),
        );
    }

    /// The period of a kept volume counts from its release. For one that was retained since then,
    /// it would be over at once.
    fn prepare_for_update(&self, context: &Context<'_>, volume: &mut Value, old: &Value) {
        if old.sub("status").text("phase") == "Released"
            && kept::is_kept(volume)
            && !kept::is_kept(old)
        {
            volume
                .object("status")
                .put("lastPhaseTransitionTime", context.now);
        }
    }

    fn prepare_for_status_update(&self, context: &Context<'_>, volume: &mut Value, old: &Value) {
        let phase = |volume: &Value| volume.sub("status").text("phase").to_owned();
        if phase(volume) != phase(old) {
            volume
                .object("status")
                .put("lastPhaseTransitionTime", context.now);
        }
    }

    fn validate(&self, _context: &Context<'_>, volume: &Value) -> Vec<FieldError> {
        Errors::of(|errors| validate_spec(volume.sub("spec"), &Path::root("spec"), errors))
    }

    fn validate_update(
        &self,
        context: &Context<'_>,
        volume: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let (now, before, path) = (volume.sub("spec"), old.sub("spec"), Path::root("spec"));
        let user = &context.user.name;
        let permitted = as_moved(user, volume, old).or_else(|| as_converted(user, volume, old));
        let before = permitted.as_ref().unwrap_or(before);
        let mut sources = SHARED
            .iter()
            .copied()
            .chain(OWN.iter().map(|(field, _)| *field));
        // A Secret for expansion may be added.
        let mut csi = now.sub("csi").clone();
        if !before.sub("csi").present("controllerExpandSecretRef") {
            csi.remove_field("controllerExpandSecretRef");
        }
        if !sources.all(|field| {
            same(
                if field == "csi" { &csi } else { now.sub(field) },
                before.sub(field),
            )
        }) {
            let detail = "spec.persistentvolumesource is immutable after creation";
            errors.forbidden(&path.child("persistentvolumesource"), detail);
        }
        errors.immutable(
            &Path::root("volumeMode"),
            now.sub("volumeMode"),
            before.sub("volumeMode"),
        );
        if before.present("nodeAffinity") && !same(&topology(now), &topology(before)) {
            let detail = "field is immutable, except for updating from beta label to GA";
            errors.invalid(
                &Path::root("nodeAffinity"),
                now.sub("nodeAffinity").clone(),
                detail,
            );
        }
        if before.present(ATTRIBUTES) && !now.present(ATTRIBUTES) {
            errors.forbidden(
                &path.child(ATTRIBUTES),
                "update from non-nil value to nil is forbidden",
            );
        }
        if let Err(state) = Volume::of_value(old).may_become(&Volume::of_value(volume)) {
            errors.forbidden(
                &Path::root("metadata").child("annotations"),
                format!("the volume is {state}").as_str(),
            );
        }
        errors.into_vec()
    }
}

/// Returns the old spec with the new path and affinity, if the controllers point a local volume to
/// where its node has sent the data: the target of a move, or the standby in a failover.
fn as_moved(user: &str, volume: &Value, old: &Value) -> Option<Value> {
    let before = Volume::of_value(old);
    let target = if before.failover.is_some() {
        before.standby()
    } else {
        before.moves.left_for()
    };
    let has_arrived = moves::is_directory_on(volume, target?);
    (has_arrived && user == CONTROLLER_MANAGER).then(|| {
        let mut spec = old.sub("spec").clone();
        for field in ["local", "nodeAffinity"] {
            spec.put(field, volume.at(&["spec", field]).clone());
        }
        spec
    })
}

/// Returns the old spec with the new path and `fsType`, if the controllers point a directory to the
/// image that its node has made of it.
fn as_converted(user: &str, volume: &Value, old: &Value) -> Option<Value> {
    let state = Volume::of_value(old).image;
    let is_copied = state.outcome()?.failure.is_none()
        && matches!(state.operation?.action, image::Action::Convert { .. });
    (is_copied && user == CONTROLLER_MANAGER && sized::is_image(volume) && !sized::is_image(old))
        .then(|| {
            let mut spec = old.sub("spec").clone();
            spec.put("local", volume.at(&["spec", "local"]).clone());
            spec
        })
}

fn csi(source: &Value, _: &Value, path: &Path, errors: &mut Errors) {
    const SECRETS: [&str; 4] = [
        "controllerPublishSecretRef",
        "controllerExpandSecretRef",
        "nodePublishSecretRef",
        "nodeExpandSecretRef",
    ];
    names::csi_driver(source.text("driver"), &path.child("driver"), errors);
    volumes::need(source, &["volumeHandle"], path, errors);
    for field in SECRETS.into_iter().filter(|field| source.present(field)) {
        names::required(
            source.sub(field),
            "name",
            names::dns1123_subdomain,
            &path.child(field),
            errors,
        );
        names::required(
            source.sub(field),
            "namespace",
            names::dns1123_label,
            &path.child(field),
            errors,
        );
    }
}

/// Where a volume is, by today's names of the labels that had others as betas.
fn topology(spec: &Value) -> Value {
    let mut topology = spec.sub("nodeAffinity").clone();
    for term in topology.object("required").items_mut("nodeSelectorTerms") {
        for expression in term.items_mut("matchExpressions") {
            let key = expression.text("key").replace(
                "failure-domain.beta.kubernetes.io/",
                "topology.kubernetes.io/",
            );
            let key = key.replace(
                "beta.kubernetes.io/instance-type",
                "node.kubernetes.io/instance-type",
            );
            expression.put("key", key.replace("beta.kubernetes.io/", "kubernetes.io/"));
        }
    }
    topology
}

pub(super) fn validate_spec(spec: &Value, path: &Path, errors: &mut Errors) {
    if spec.items("accessModes").is_empty() {
        errors.required(&path.child("accessModes"), "");
    }
    storage::access_modes(spec, path, errors);
    let capacity_path = path.child("capacity");
    let capacity = spec.map("capacity").filter(|capacity| !capacity.is_empty());
    if capacity.is_none() {
        errors.required(&capacity_path, "");
    }
    if capacity.is_none_or(|capacity| capacity.len() > 1 || !capacity.contains_key("storage")) {
        errors.not_supported(&capacity_path, spec.sub("capacity").clone(), &["storage"]);
    }
    for (name, size) in capacity.into_iter().flatten() {
        let path = capacity_path.key(name);
        let Some(size) = quantity_of(size) else {
            continue;
        };
        resource_quantity(name, &size, &path, errors);
        storage::positive(&size, &path, errors);
    }
    let (policy, policy_path) = (
        spec.text("persistentVolumeReclaimPolicy"),
        path.child("persistentVolumeReclaimPolicy"),
    );
    if !policy.is_empty() && !POLICIES.contains(&policy) {
        errors.not_supported(&policy_path, policy, POLICIES);
    }
    let affinity = spec.at(&["nodeAffinity", "required"]);
    let affinity_path = path.child("nodeAffinity");
    if !affinity.is_null() {
        placement::node_selector(affinity, &affinity_path.child("required"), errors);
    } else if spec.present("nodeAffinity") {
        errors.required(
            &affinity_path.child("required"),
            "must specify required node constraints",
        );
    }
    let shared = volumes::SOURCES
        .iter()
        .filter(|(field, _)| SHARED.contains(field));
    volumes::validate_source(shared.chain(OWN), spec, path, errors);
    if spec.present("local") && affinity.is_null() {
        errors.required(&affinity_path, "Local volume requires node affinity");
    }
    if policy == "Recycle"
        && spec
            .sub("hostPath")
            .text("path")
            .trim_end_matches('/')
            .is_empty()
        && spec.present("hostPath")
    {
        errors.forbidden(
            &policy_path,
            "may not be 'recycle' for a hostPath mount of '/'",
        );
    }
    for field in ["storageClassName", ATTRIBUTES]
        .into_iter()
        .filter(|field| !spec.text(field).is_empty())
    {
        names::required(spec, field, names::dns1123_subdomain, path, errors);
    }
    if spec.sub(ATTRIBUTES) == "" {
        errors.required(&path.child(ATTRIBUTES), "an empty string is disallowed");
    }
    if spec.present(ATTRIBUTES) && !spec.present("csi") {
        errors.required(
            &path.child("csi"),
            "has to be specified when using volumeAttributesClassName",
        );
    }
    storage::volume_mode(spec, path, errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_controllers_move_a_volume_and_only_to_where_its_data_is() {
        let on = |node: &str, report: &str| {
            let annotations = json!({"pv.kubernetes.io/provisioned-by": "keelson.dev/local-path", moves::REPORT: report});
            json!({"metadata": {"labels": {"keelson.dev/node": node}, "annotations": annotations}, "spec": {}})
        };
        let (controllers, left) = (
            "system:kube-controller-manager",
            on("a", r#"{"left":{"to":"b","generation":1}}"#),
        );
        assert!(as_moved(controllers, &on("b", ""), &left).is_some());
        assert!(as_moved("kubernetes-admin", &on("b", ""), &left).is_none());
        assert!(as_moved(controllers, &on("c", ""), &left).is_none());
        assert!(as_moved(controllers, &on("b", ""), &on("a", "")).is_none());
    }

    #[test]
    fn only_the_controllers_convert_a_volume_and_only_when_its_image_is_complete() {
        for (user, outcome, is_allowed) in [
            (CONTROLLER_MANAGER, json!({"id": "1"}), true),
            ("kubernetes-admin", json!({"id": "1"}), false),
            (CONTROLLER_MANAGER, json!({"id": "0"}), false),
            (
                CONTROLLER_MANAGER,
                json!({"id": "1", "failure": "no room"}),
                false,
            ),
        ] {
            let old = json!({"spec": {}, "metadata": {"annotations": {
                "pv.kubernetes.io/provisioned-by": "keelson.dev/local-path",
                image::OPERATION: r#"{"id":"1","action":{"convert":{"class":"sized","capacity":1}}}"#,
                image::REPORT: json!({"outcome": outcome}).to_string(),
            }}});
            let image = json!({"metadata": old["metadata"], "spec": {"local": {"fsType": "xfs"}}});
            assert_eq!(
                as_converted(user, &image, &old).is_some(),
                is_allowed,
                "{user} {outcome}"
            );
        }
    }

    #[test]
    fn volumes_are_validated() {
        let good = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}});
        type Change = fn(&mut Value);
        let table: [(Change, &str); 5] = [
            (|_| {}, ""),
            (
                |spec| spec["hostPath"] = Value::Null,
                "spec: Required value: must specify a volume type",
            ),
            (
                |spec| {
                    spec["hostPath"] = Value::Null;
                    spec["local"] = json!({"path": "/x"});
                },
                "spec.nodeAffinity: Required value: Local volume requires node affinity",
            ),
            (
                |spec| spec["capacity"]["storage"] = json!("0"),
                "spec.capacity[storage]: Invalid value: \"0\": must be greater than zero",
            ),
            (
                |spec| spec["accessModes"] = json!(["ReadWriteOnce", "ReadWriteOncePod"]),
                "may not use ReadWriteOncePod with other access modes",
            ),
        ];
        for (change, expected) in table {
            let mut spec = good.clone();
            change(&mut spec);
            let mut errors = Errors::new();
            validate_spec(&spec, &Path::root("spec"), &mut errors);
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }
}
