//! The node's sandboxes, containers and images as CRI describes them, with the labels that the
//! kubelet would have given them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use nodeagent_images::full_image_name;
use nodeagent_resources::spec;
use nodeagent_runtime::{Container, ContainerState, Image, PodIdentity, Sandbox};
use serde_json::Value;
use tonic::Status;

use super::messages::{self as cri, Texts, nanoseconds};

/// One moment of the node.
#[derive(Default)]
pub struct View {
    pub pods: Vec<Arc<Pod>>,
    pub sandboxes: Vec<Sandbox>,
    pub containers: Vec<Container>,
    pub images: Vec<Image>,
}

impl View {
    pub fn find_sandbox(&self, id: &str) -> Result<&Sandbox, Status> {
        only(
            "sandbox",
            id,
            self.sandboxes
                .iter()
                .filter(|sandbox| sandbox.id.starts_with(id)),
        )
    }

    pub fn find_container(&self, id: &str) -> Result<&Container, Status> {
        only(
            "container",
            id,
            self.containers
                .iter()
                .filter(|container| container.id.starts_with(id)),
        )
    }

    /// Finds an image by one of its names, or by a prefix of its ID.
    pub fn find_image(&self, text: &str) -> Option<&Image> {
        let name = full_image_name(text);
        let named = self
            .images
            .iter()
            .find(|image| name.as_ref().is_some_and(|name| image.names.contains(name)));
        let digits = text.trim_start_matches("sha256:");
        let has_id = |image: &&Image| {
            image
                .config_digest
                .trim_start_matches("sha256:")
                .starts_with(digits)
        };
        named.or_else(|| only("image", digits, self.images.iter().filter(has_id)).ok())
    }

    pub fn sandboxes_with(&self, filter: &cri::SandboxFilter) -> Vec<&Sandbox> {
        let matches = |sandbox: &&Sandbox| {
            let described = self.sandbox(sandbox);
            sandbox.id.starts_with(&filter.id)
                && filter.state.is_none_or(|state| state == described.state)
                && has_all(&described.labels, &filter.labels)
        };
        self.sandboxes.iter().filter(matches).collect()
    }

    pub fn containers_with(&self, filter: &cri::ContainerFilter) -> Vec<&Container> {
        let matches = |container: &&Container| {
            container.id.starts_with(&filter.id)
                && container.sandbox_id.starts_with(&filter.sandbox_id)
                && filter.state.is_none_or(|wanted| wanted == state(container))
                && has_all(&labels(container), &filter.labels)
        };
        self.containers.iter().filter(matches).collect()
    }

    pub fn pod(&self, identity: &PodIdentity) -> Option<&Pod> {
        self.pods
            .iter()
            .find(|pod| spec::uid(pod) == identity.uid)
            .map(AsRef::as_ref)
    }

    pub fn sandbox(&self, sandbox: &Sandbox) -> cri::Sandbox {
        let metadata = self.pod(&sandbox.pod).map(|pod| &pod.metadata);
        let mut labels = metadata
            .and_then(|metadata| metadata.labels.clone())
            .unwrap_or_default();
        // These last, so that a pod cannot pose as another.
        labels.extend(labels_of_pod(&sandbox.pod));
        let PodIdentity {
            namespace,
            name,
            uid,
        } = sandbox.pod.clone();
        cri::Sandbox {
            id: sandbox.id.clone(),
            metadata: Some(cri::SandboxMetadata {
                name,
                uid,
                namespace,
                attempt: sandbox.attempt,
            }),
            state: if sandbox.ready {
                cri::SANDBOX_READY
            } else {
                cri::SANDBOX_NOTREADY
            },
            created_at: nanoseconds(sandbox.created_at),
            labels,
            annotations: metadata
                .and_then(|metadata| metadata.annotations.clone())
                .unwrap_or_default(),
        }
    }

    pub fn sandbox_status(&self, sandbox: &Sandbox) -> cri::SandboxStatus {
        let cri::Sandbox {
            id,
            metadata,
            state,
            created_at,
            labels,
            annotations,
        } = self.sandbox(sandbox);
        let mut ips = sandbox.ips.iter().map(ToString::to_string);
        let ip = ips.next().unwrap_or_default();
        let network = Some(cri::Network {
            ip,
            additional_ips: ips.map(|ip| cri::Address { ip }).collect(),
        });
        let mode = |is_the_nodes, otherwise| {
            if is_the_nodes {
                cri::NAMESPACE_OF_NODE
            } else {
                otherwise
            }
        };
        let processes = if sandbox.share_process_namespace {
            cri::NAMESPACE_OF_POD
        } else {
            cri::NAMESPACE_OF_CONTAINER
        };
        let options = Some(cri::NamespaceModes {
            network: mode(sandbox.host_network, cri::NAMESPACE_OF_POD),
            pid: mode(sandbox.host_pid, processes),
            ipc: mode(sandbox.host_ipc, cri::NAMESPACE_OF_POD),
        });
        let linux = Some(cri::LinuxSandboxStatus {
            namespaces: Some(cri::Namespaces { options }),
        });
        cri::SandboxStatus {
            id,
            metadata,
            state,
            created_at,
            network,
            linux,
            labels,
            annotations,
        }
    }

    pub fn container(&self, container: &Container) -> cri::Container {
        let image = full_image_name(&container.image).unwrap_or_else(|| container.image.clone());
        let mut annotations = container.annotations.clone();
        annotations.insert(
            "io.kubernetes.container.restartCount".to_owned(),
            container.attempt.to_string(),
        );
        cri::Container {
            id: container.id.clone(),
            sandbox_id: container.sandbox_id.clone(),
            metadata: Some(cri::ContainerMetadata {
                name: container.name.clone(),
                attempt: container.attempt,
            }),
            image: Some(cri::ImageSpec {
                image,
                user_specified_image: container.image.clone(),
            }),
            image_ref: container.image_id.clone(),
            state: state(container),
            created_at: nanoseconds(container.created_at),
            labels: labels(container),
            annotations,
            image_id: self
                .find_image(&container.image_id)
                .map(|image| image.config_digest.clone())
                .unwrap_or_default(),
        }
    }

    /// `oci` is its OCI spec, or null.
    pub fn container_status(&self, container: &Container, oci: &Value) -> cri::ContainerStatus {
        let (listed, exit) = (self.container(container), container.exit());
        let started_at = match &container.state {
            ContainerState::Running { started_at } => Some(*started_at),
            _ => exit.and_then(|exit| exit.started_at),
        };
        let number = |pointer: &str| {
            oci.pointer(pointer)
                .and_then(Value::as_i64)
                .unwrap_or_default()
        };
        let resources = cri::LinuxResources {
            cpu_period: number("/linux/resources/cpu/period"),
            cpu_quota: number("/linux/resources/cpu/quota"),
            cpu_shares: number("/linux/resources/cpu/shares"),
            memory_limit: number("/linux/resources/memory/limit"),
            oom_score_adj: number("/process/oomScoreAdj"),
        };
        let user = cri::LinuxUser {
            uid: number("/process/user/uid"),
            gid: number("/process/user/gid"),
        };
        cri::ContainerStatus {
            id: listed.id,
            metadata: listed.metadata,
            state: listed.state,
            created_at: listed.created_at,
            started_at: started_at.map_or(0, nanoseconds),
            finished_at: exit.map_or(0, |exit| nanoseconds(exit.finished_at)),
            exit_code: exit.map_or(0, |exit| exit.exit_code),
            image: listed.image,
            image_ref: listed.image_ref,
            reason: exit.map(|exit| exit.reason.clone()).unwrap_or_default(),
            message: exit.map(|exit| exit.message.clone()).unwrap_or_default(),
            labels: listed.labels,
            annotations: listed.annotations,
            mounts: oci["mounts"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(bind_mount)
                .collect(),
            log_path: container.log_path.display().to_string(),
            resources: oci.is_object().then_some(cri::Resources {
                linux: Some(resources),
            }),
            image_id: listed.image_id,
            user: oci.is_object().then_some(cri::User { linux: Some(user) }),
        }
    }
}

pub fn image(image: &Image) -> cri::Image {
    let (repo_digests, repo_tags) = image
        .names
        .iter()
        .cloned()
        .partition(|name| name.contains('@'));
    cri::Image {
        id: image.config_digest.clone(),
        repo_tags,
        repo_digests,
        size: image.size,
        pinned: image.is_pinned,
    }
}

pub fn state(container: &Container) -> i32 {
    match container.state {
        ContainerState::Created => cri::CONTAINER_CREATED,
        ContainerState::Running { .. } => cri::CONTAINER_RUNNING,
        ContainerState::Exited(_) => cri::CONTAINER_EXITED,
    }
}

/// People type only the beginning of an id.
fn only<T>(kind: &str, id: &str, mut found: impl Iterator<Item = T>) -> Result<T, Status> {
    match (found.next().filter(|_| !id.is_empty()), found.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => Err(Status::invalid_argument(format!(
            "more than one {kind} begins with {id:?}"
        ))),
        (None, _) => Err(Status::not_found(format!("{kind} {id:?} not found"))),
    }
}

fn has_all(labels: &Texts, wanted: &Texts) -> bool {
    wanted
        .iter()
        .all(|(name, value)| labels.get(name) == Some(value))
}

fn labels_of_pod(pod: &PodIdentity) -> Texts {
    let labels = [
        ("name", &pod.name),
        ("namespace", &pod.namespace),
        ("uid", &pod.uid),
    ];
    labels
        .map(|(name, value)| (format!("io.kubernetes.pod.{name}"), value.clone()))
        .into()
}

fn labels(container: &Container) -> Texts {
    let mut labels = labels_of_pod(&container.pod);
    labels.insert(
        "io.kubernetes.container.name".to_owned(),
        container.name.clone(),
    );
    labels
}

fn bind_mount(mount: &Value) -> Option<cri::Mount> {
    let has = |option: &str| {
        mount["options"]
            .as_array()
            .is_some_and(|all| all.iter().any(|one| one == option))
    };
    // The options are in the order of CRI's mount propagation enum.
    let propagation = (0..)
        .zip(["rprivate", "rslave", "rshared"])
        .find(|(_, option)| has(option));
    (has("bind") || has("rbind")).then_some(cri::Mount {
        container_path: mount["destination"].as_str()?.to_owned(),
        host_path: mount["source"].as_str()?.to_owned(),
        readonly: has("ro") || has("rro"),
        propagation: propagation.map_or(0, |(number, _)| number),
    })
}

#[cfg(test)]
pub mod tests {
    use std::time::SystemTime;

    use serde_json::json;
    use tonic::Code;

    use super::*;

    pub fn container(id: &str, is_running: bool) -> Container {
        let now = SystemTime::now();
        Container {
            id: id.to_owned(),
            sandbox_id: "5a".to_owned(),
            pod: PodIdentity {
                namespace: "shop".to_owned(),
                name: "web".to_owned(),
                uid: "1".to_owned(),
            },
            name: format!("named-{id}"),
            attempt: 0,
            image: "nginx".to_owned(),
            image_id: format!("docker.io/library/nginx@sha256:{}", "d".repeat(64)),
            spec_hash: String::new(),
            created_at: now,
            state: if is_running {
                ContainerState::Running { started_at: now }
            } else {
                ContainerState::Created
            },
            pid: 0,
            tty: false,
            stdin: false,
            log_path: "/logs/0.log".into(),
            annotations: Texts::new(),
        }
    }

    fn view() -> View {
        let containers = vec![container("ab1", true), container("ab2", false)];
        let image = Image {
            reference: String::new(),
            image_id: String::new(),
            digest: String::new(),
            config_digest: "sha256:c0ffee".to_owned(),
            names: vec![
                containers[0].image_id.clone(),
                "docker.io/library/nginx:latest".to_owned(),
            ],
            size: 1,
            is_pinned: false,
        };
        View {
            containers,
            images: vec![image],
            ..View::default()
        }
    }

    #[test]
    fn an_id_is_found_by_a_beginning_that_only_it_has() {
        let view = view();
        let found = ["ab1", "ab", "c", ""]
            .map(|id| view.find_container(id).err().map(|status| status.code()));
        assert_eq!(
            found,
            [
                None,
                Some(Code::InvalidArgument),
                Some(Code::NotFound),
                Some(Code::NotFound)
            ]
        );
        let found = ["nginx", "c0f", "sha256:c0ffee", "nginx:1", ""]
            .map(|text| view.find_image(text).is_some());
        assert_eq!(found, [true, true, true, false, false]);
    }

    #[test]
    fn a_filter_for_the_first_state_is_not_taken_for_none() {
        let count = |encoded: &[u8]| {
            let filter: cri::ContainerFilter = prost::Message::decode(encoded).expect("a filter");
            view()
                .containers_with(&filter)
                .iter()
                .map(|one| one.id.as_str())
                .collect::<String>()
        };
        assert_eq!(
            [count(b""), count(b"\x12\0"), count(b"\x12\x02\x08\x01")],
            ["ab1ab2", "ab2", "ab1"]
        );
        let labels = [(
            "io.kubernetes.container.name".to_owned(),
            "named-ab2".to_owned(),
        )]
        .into();
        assert_eq!(
            view()
                .containers_with(&cri::ContainerFilter {
                    labels,
                    ..Default::default()
                })
                .len(),
            1
        );
    }

    #[test]
    fn the_status_has_the_volumes_and_the_images_full_name() {
        let data = json!({"destination": "/data", "source": "/disk", "options": ["rbind", "rslave", "ro"]});
        let oci = json!({"mounts": [{"destination": "/proc", "source": "proc"}, data]});
        let status = view().container_status(&container("ab1", true), &oci);
        let data = cri::Mount {
            container_path: "/data".into(),
            host_path: "/disk".into(),
            readonly: true,
            propagation: 1,
        };
        assert_eq!(
            (status.mounts, status.image_id.as_str()),
            (vec![data], "sha256:c0ffee")
        );
        assert_eq!(
            status.image.expect("an image").image,
            "docker.io/library/nginx:latest"
        );
    }
}
