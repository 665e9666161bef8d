//! `keelson volume recover` and `keelson volume erase`, which have a node's copier act on a retired
//! copy.

use clap::Args;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use keelson_backup::volumes::copier::Agent;
use keelson_cli::volumes;
use keelson_client::local_volumes::{affinity, path_on};
use keelson_client::nodes::is_ready;
use keelson_client::storage::{claim_of, class_of_volume, volume_name};
use keelson_client::{Client, ObjectKey, Patch, annotation, codecs, reference};
use keelson_machine::api;
use keelson_machine::cluster::Layout;
use keelson_machine::requests::{TIMEOUT, as_admin, retried};
use keelson_terminal::{Error, Result, in_time, prompt, say};
use keelson_volumes::copier::Job;
use keelson_volumes::retired::{Kind, Retired};
use keelson_volumes::storage::backups::RESTORING;
use keelson_volumes::storage::sized::Mode;
use keelson_volumes::storage::{PROVISIONED_BY, directories, kept, sized};
use serde_json::{Value, json};

use super::claims::parse_key;

/// The class of a claim that is recovered from a directory.
const DIRECTORY_CLASS: &str = "standard";

#[derive(Args)]
pub struct Recover {
    /// The retired copy, as `keelson volumes` shows it
    id: String,
    /// The name of the new claim [default: that of the claim or the snapshot that the copy was of]
    #[arg(long = "as", value_name = "[NAMESPACE/]CLAIM")]
    claim: Option<String>,
}

#[derive(Args)]
pub struct Erase {
    /// The retired copies, as `keelson volumes` shows them
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// Do not ask; without a terminal this is required
    #[arg(long, short)]
    yes: bool,
}

#[derive(Clone)]
pub struct Found {
    pub copy: Retired,
    node: Node,
    agent: Agent,
}

impl Found {
    fn node_name(&self) -> &str {
        self.node.metadata.name.as_deref().unwrap_or_default()
    }

    /// Runs a job on the retired copy. A leftover is retired first.
    async fn run(&self, job: Job) -> Result<()> {
        let id = &self.copy.id;
        if matches!(self.copy.kind, Kind::Leftover | Kind::LeftoverSnapshot) {
            self.agent
                .run::<()>(id, &Job::RetireLeftover { id: id.clone() }, &mut [])
                .await?;
        }
        self.agent.run(id, &job, &mut []).await
    }

    pub fn describe(&self) -> String {
        format!(
            "{}, the {} of {} on {}",
            self.copy.id,
            self.copy.kind,
            self.copy.title(),
            self.node_name()
        )
    }
}

/// Returns the retired copies of a node, and none if it does not respond.
pub async fn on_node(layout: &Layout, node: Node) -> Vec<Found> {
    let list = async {
        let agent = Agent::connect(layout, &node).await?;
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let copies = volumes::retired_on(&as_admin(layout).await?, name).await;
        Result::<_>::Ok(
            copies
                .into_iter()
                .map(|copy| Found {
                    copy,
                    node: node.clone(),
                    agent: agent.clone(),
                })
                .collect(),
        )
    };
    if !is_ready(&node) {
        return Vec::new();
    }
    in_time("list a node's retired copies", TIMEOUT, list)
        .await
        .unwrap_or_default()
}

async fn all(layout: &Layout, client: &Client) -> Result<Vec<Found>> {
    let nodes = api::nodes(client).await?.into_iter();
    Ok(
        futures::future::join_all(nodes.map(|node| on_node(layout, node)))
            .await
            .concat(),
    )
}

fn unknown(id: &str) -> Error {
    Error::new(format!("no node that responds has the retired copy {id}"))
        .hint("`keelson volumes` lists them")
}

pub async fn erase(layout: &Layout, client: &Client, options: &Erase) -> Result<()> {
    let all = all(layout, client).await?;
    if let Some(id) = options
        .ids
        .iter()
        .find(|id| !all.iter().any(|found| found.copy.id == **id))
    {
        return Err(unknown(id));
    }
    let chosen = Vec::from_iter(
        all.iter()
            .filter(|found| options.ids.contains(&found.copy.id)),
    );
    if !options.yes {
        chosen.iter().for_each(|found| say!("{}", found.describe()));
    }
    prompt::require_consent(options.yes, "Erase this data for good?")?;
    for found in chosen {
        found
            .run(Job::Erase {
                id: found.copy.id.clone(),
            })
            .await?;
        say!("Erased {}.", found.describe());
    }
    Ok(())
}

/// Creates the claim and its volume, and then gives that the data. Pods wait meanwhile, and the
/// same command finishes what was interrupted.
pub async fn recover(layout: &Layout, client: &Client, options: &Recover) -> Result<()> {
    let (name, volumes) = (
        format!("recovered-{}", options.id),
        client.all::<PersistentVolume>(),
    );
    let found = all(layout, client)
        .await?
        .into_iter()
        .find(|found| found.copy.id == options.id);
    let volume = match retried("read the volume", async || volumes.find(&name).await).await? {
        Some(volume) => volume,
        None => {
            create_objects(
                client,
                found.as_ref().ok_or_else(|| unknown(&options.id))?,
                options,
                &name,
            )
            .await?
        }
    };
    if let Some(found) = found {
        found
            .run(Job::Recover {
                id: options.id.clone(),
                name: name.clone(),
            })
            .await?;
    }
    let done = Patch::Merge(json!({"metadata": {"annotations": {RESTORING: null}}}));
    retried("change the volume", async || {
        volumes.patch(&name, &done).await
    })
    .await?;
    let claim = claim_of(&volume).cloned().unwrap_or_default();
    say!(
        "The claim {}/{} has the copy's data.",
        claim.namespace.unwrap_or_default(),
        claim.name.unwrap_or_default()
    );
    Ok(())
}

async fn create_objects(
    client: &Client,
    found: &Found,
    options: &Recover,
    name: &str,
) -> Result<PersistentVolume> {
    let key = claim_key(&found.copy, options.claim.as_deref())?;
    let claims = client.namespaced::<PersistentVolumeClaim>(&key.namespace);
    let claim = match retried("read the claim", async || claims.find(&key.name).await).await? {
        Some(own) if volume_name(&own) == Some(name) => own,
        Some(_) => {
            return Err(Error::new(format!("the claim {key} exists")).hint(
                "name another with --as, or delete it first, which keeps its data for a day",
            ));
        }
        None => {
            in_time(
                "create the claim",
                TIMEOUT,
                claims.create(&object(new_claim(&found.copy, &key, name))?),
            )
            .await?
        }
    };
    let mut volume: PersistentVolume = object(new_volume(found, &claim, name)?)?;
    // The volume outlives a deletion of its claim as long as a new one of its class does.
    let class = retried("read the StorageClass", async || {
        client
            .all::<StorageClass>()
            .find(class_of_volume(&volume))
            .await
    })
    .await?;
    if let Some(period) = class
        .as_ref()
        .and_then(|class| annotation(&class.metadata, kept::KEEP_DELETED))
    {
        let namespace = retried("read the namespace", async || {
            client.all::<Namespace>().get(&key.namespace).await
        })
        .await?;
        let owner = kept::owner(namespace.metadata.uid.as_deref().unwrap_or_default());
        let keeping = [
            (kept::KEEP_DELETED.to_owned(), period.to_owned()),
            (kept::OWNER.to_owned(), owner),
        ];
        volume
            .metadata
            .annotations
            .get_or_insert_default()
            .extend(keeping);
    }
    in_time(
        "create the volume",
        TIMEOUT,
        client.all::<PersistentVolume>().create(&volume),
    )
    .await
}

fn object<K: serde::de::DeserializeOwned>(value: Value) -> Result<K> {
    codecs::from_value(value).map_err(|error| Error::tried("describe the recovered volume", error))
}

/// A copy goes to another namespace than its own only if the user names that.
fn claim_key(copy: &Retired, typed: Option<&str>) -> Result<ObjectKey> {
    match (&copy.owner, typed) {
        (Some(owner), typed) => Ok(parse_key(typed.unwrap_or(&owner.name), &owner.namespace)),
        (None, Some(typed)) if typed.contains('/') => Ok(parse_key(typed, "")),
        (None, _) => Err(Error::new(format!(
            "the copy of {} does not say whose it was",
            copy.volume
        ))
        .hint("name the new claim with --as NAMESPACE/CLAIM")),
    }
}

/// Returns the fields that the new claim and its volume have in common, and their size.
fn common_spec(copy: &Retired) -> (Value, Value) {
    let bytes = copy
        .shape
        .map(|shape| shape.capacity)
        .or(copy.bytes)
        .unwrap_or(0);
    let spec = json!({
        "accessModes": ["ReadWriteOnce"],
        "storageClassName": if copy.shape.is_some() { sized::CLASS } else { DIRECTORY_CLASS },
        "volumeMode": copy.shape.map_or(Mode::Filesystem, |shape| shape.mode),
    });
    // A directory has no size of its own. With that of its old claim, the manifest of that claim
    // applies to the new one.
    let earlier = copy
        .owner
        .as_ref()
        .and_then(|owner| owner.capacity.clone())
        .filter(|_| copy.shape.is_none());
    (
        spec,
        json!({"storage": earlier.unwrap_or_else(|| format!("{}Mi", bytes.div_ceil(1 << 20).max(1)))}),
    )
}

fn new_claim(copy: &Retired, key: &ObjectKey, volume: &str) -> Value {
    let (mut spec, size) = common_spec(copy);
    (spec["volumeName"], spec["resources"]) = (volume.into(), json!({"requests": size}));
    json!({"metadata": {"namespace": *key.namespace, "name": *key.name}, "spec": spec})
}

fn new_volume(found: &Found, claim: &PersistentVolumeClaim, name: &str) -> Result<Value> {
    let ((mut spec, size), mode) = (
        common_spec(&found.copy),
        found.copy.shape.map(|shape| shape.mode),
    );
    let path = path_on(&found.node, name, mode)
        .ok_or_else(|| Error::new("the copy's node keeps no volumes"))?;
    spec["local"] = json!({"path": path, "fsType": (mode == Some(Mode::Filesystem)).then_some(sized::FILE_SYSTEM)});
    spec["capacity"] = size;
    spec["claimRef"] = json!(reference(claim));
    spec["nodeAffinity"] = json!(affinity(&found.node));
    spec["persistentVolumeReclaimPolicy"] = "Delete".into();
    let annotations = json!({
        PROVISIONED_BY: directories::PROVISIONER,
        directories::CREATE: "false",
        RESTORING: format!("a retired copy, by `keelson volume recover {}`", found.copy.id),
    });
    let labels = json!({directories::NODE: found.node_name()});
    Ok(
        json!({"metadata": {"name": name, "labels": labels, "annotations": annotations}, "spec": spec}),
    )
}
