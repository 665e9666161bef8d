//! What a pod, a volume and a CSIDriver together ask of a driver: pure.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, CSIVolumeSource, PersistentVolume, PersistentVolumeClaim, Pod,
    SecretReference, Volume,
};
use k8s_openapi::api::storage::v1::CSIDriverSpec;

use super::messages::{AccessMode, MountVolume, Number, Texts, VolumeCapability};
use super::record::{Lifecycle, Mode, Record, hashed_name};
use crate::spec;

/// One volume for one pod.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub(super) pod: Arc<Pod>,
    pub(super) record: Record,
    pub(super) source: CSIPersistentVolumeSource,
    pub(super) read_only: bool,
    pub(super) access_modes: Vec<String>,
    mount_options: Vec<String>,
    pub(super) claim: Option<Arc<PersistentVolumeClaim>>,
    /// The capacity of the PersistentVolume.
    pub(super) bytes: i64,
    /// Empty for a driver that has no CSIDriver.
    pub(super) rules: CSIDriverSpec,
}

impl Wanted {
    /// `None` if the volume is no driver's.
    pub fn claimed(
        pod: &Arc<Pod>,
        volume: &Volume,
        claim: Option<Arc<PersistentVolumeClaim>>,
        persistent: &PersistentVolume,
    ) -> Option<Wanted> {
        let described = persistent.spec.as_ref()?;
        let source = described.csi.clone()?;
        let by_pod = volume
            .persistent_volume_claim
            .as_ref()
            .and_then(|claim| claim.read_only);
        Some(Wanted {
            pod: pod.clone(),
            record: Record::of(spec::uid(pod), persistent)?,
            read_only: by_pod == Some(true) || source.read_only == Some(true),
            source,
            access_modes: described.access_modes.clone().unwrap_or_default(),
            mount_options: described.mount_options.clone().unwrap_or_default(),
            claim,
            bytes: keelson_client::storage::capacity(persistent).value(),
            rules: CSIDriverSpec::default(),
        })
    }

    pub fn inline(pod: &Arc<Pod>, name: &str, inline: &CSIVolumeSource) -> Wanted {
        let record = Record {
            pod_uid: spec::uid(pod).to_owned(),
            name: name.to_owned(),
            driver_name: inline.driver.clone(),
            volume_handle: hashed_name(&[spec::uid(pod), name]),
            volume_lifecycle_mode: Lifecycle::Ephemeral,
            ..Record::default()
        };
        let source = CSIPersistentVolumeSource {
            fs_type: inline.fs_type.clone(),
            volume_attributes: inline.volume_attributes.clone(),
            node_publish_secret_ref: inline.node_publish_secret_ref.as_ref().map(|secret| {
                SecretReference {
                    name: Some(secret.name.clone()),
                    namespace: pod.metadata.namespace.clone(),
                }
            }),
            ..CSIPersistentVolumeSource::default()
        };
        Wanted {
            pod: pod.clone(),
            record,
            source,
            read_only: inline.read_only == Some(true),
            ..Wanted::default()
        }
    }

    pub(super) fn is_inline(&self) -> bool {
        self.record.volume_lifecycle_mode == Lifecycle::Ephemeral
    }

    /// Takes in the driver's CSIDriver. Pods may name a driver themselves only if that allows it.
    pub(super) fn heed(&mut self, rules: Option<CSIDriverSpec>, node: &str) -> Result<(), String> {
        let Record {
            driver_name: driver,
            volume_lifecycle_mode: mode,
            ..
        } = &self.record;
        let mode = format!("{mode:?}");
        let refused = |why: &str| {
            Err(format!(
                "volume mode {mode:?} not supported by driver {driver} ({why})"
            ))
        };
        match rules
            .as_ref()
            .and_then(|rules| rules.volume_lifecycle_modes.as_ref())
        {
            Some(modes) if !modes.contains(&mode) => {
                return refused(&format!("only supports {modes:?}"));
            }
            None if self.is_inline() => return refused("no CSIDriver object"),
            _ => {}
        }
        self.rules = rules.unwrap_or_default();
        if !self.is_inline() && self.rules.attach_required != Some(false) {
            self.record.attach_to(node);
        }
        Ok(())
    }

    /// `counts_writers`: the driver tells one pod on a node from several.
    pub(super) fn capability(&self, counts_writers: bool, group: Option<u32>) -> VolumeCapability {
        let mode = match (
            self.access_modes.first().map(String::as_str),
            counts_writers,
        ) {
            (Some("ReadOnlyMany"), _) => AccessMode::MultiNodeReaderOnly,
            (Some("ReadWriteMany"), _) => AccessMode::MultiNodeMultiWriter,
            (Some("ReadWriteOncePod"), true) => AccessMode::SingleNodeSingleWriter,
            (_, true) => AccessMode::SingleNodeMultiWriter,
            (_, false) => AccessMode::SingleNodeWriter,
        };
        let is_block = self.record.volume_mode == Mode::Block;
        let mount = (!is_block).then(|| MountVolume {
            fs_type: self.source.fs_type.clone().unwrap_or_default(),
            mount_flags: self.mount_options.clone(),
            group: group.map(|group| group.to_string()).unwrap_or_default(),
        });
        VolumeCapability {
            block: is_block.then_some(()),
            mount,
            access_mode: Number { value: mode as i64 },
        }
    }

    /// The volume's attributes, and who the pod is where the driver wants to know.
    pub(super) fn context(&self) -> Texts {
        let mut context = self.source.volume_attributes.clone().unwrap_or_default();
        if self.rules.pod_info_on_mount == Some(true) {
            let of_pod = [
                ("pod.name", spec::name(&self.pod)),
                ("pod.namespace", spec::namespace(&self.pod)),
                ("pod.uid", spec::uid(&self.pod)),
                (
                    "serviceAccount.name",
                    spec::spec(&self.pod)
                        .service_account_name
                        .as_deref()
                        .unwrap_or_default(),
                ),
                ("ephemeral", if self.is_inline() { "true" } else { "false" }),
            ];
            context.extend(
                of_pod.map(|(key, value)| (format!("csi.storage.k8s.io/{key}"), value.to_owned())),
            );
        }
        context
    }

    /// Whether the files are to be given to the pod's fsGroup (KEP-1682).
    pub(super) fn follows_group(&self) -> bool {
        let is_for_one = self.is_inline()
            || self
                .access_modes
                .iter()
                .any(|mode| mode.starts_with("ReadWriteOnce"));
        let by_policy = match self.rules.fs_group_policy.as_deref() {
            Some("None") => false,
            Some("File") => true,
            _ => {
                is_for_one
                    && self
                        .source
                        .fs_type
                        .as_ref()
                        .is_some_and(|name| !name.is_empty())
            }
        };
        by_policy && !self.read_only && self.record.volume_mode == Mode::Filesystem
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_names_only_drivers_that_allow_it() {
        let source = CSIVolumeSource {
            driver: "disks".into(),
            ..CSIVolumeSource::default()
        };
        let mut wanted = Wanted::inline(&Arc::default(), "data", &source);
        let only = |mode: &str| CSIDriverSpec {
            volume_lifecycle_modes: Some(vec![mode.into()]),
            ..Default::default()
        };
        assert!(
            wanted
                .heed(None, "node")
                .is_err_and(|why| why.ends_with("(no CSIDriver object)"))
        );
        assert!(wanted.heed(Some(only("Persistent")), "node").is_err());
        assert_eq!(wanted.heed(Some(only("Ephemeral")), "node"), Ok(()));
        assert_eq!(wanted.record.attachment, "");
    }

    #[test]
    fn shared_files_keep_their_group_unless_the_driver_says_otherwise() {
        for (mode, fs_type, policy, follows) in [
            ("ReadWriteOnce", "ext4", None, true),
            ("ReadWriteOnce", "", None, false),
            ("ReadWriteMany", "ext4", None, false),
            ("ReadWriteMany", "", Some("File"), true),
            ("ReadWriteOncePod", "ext4", Some("None"), false),
        ] {
            let mut wanted = Wanted {
                access_modes: vec![mode.into()],
                ..Wanted::default()
            };
            wanted.source.fs_type = Some(fs_type.into());
            wanted.rules.fs_group_policy = policy.map(str::to_owned);
            assert_eq!(
                wanted.follows_group(),
                follows,
                "{mode} {fs_type} {policy:?}"
            );
        }
    }
}
