//! The pod network: CNI plugins run by the specification (<https://www.cni.dev/docs/spec/>),
//! whoever made them.
//!
//! [`Network`] reads the first configuration of the configuration directory, runs its plugins in
//! order for ADD (each gets the result of the one before) and in reverse for DEL, and keeps what it
//! ran with in files, so that DEL and CHECK see the configuration and the result of their ADD even
//! after a restart or an edited configuration.

pub mod address_table;
mod attachments;
mod capabilities;
mod config;
mod error;
mod namespace;
mod plugin;
pub mod tables;

use std::collections::HashSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use attachments::{Attachment, Attachments};
pub use capabilities::Capabilities;
use config::{NetworkList, Plugin};
pub use config::{OWN_CONFIGURATION, has_foreign_configuration};
pub use error::Error;
pub use namespace::{NetworkNamespaces, STANDARD_DIRECTORY};
use plugin::{Command, Invocation, Plugins};
use serde_json::{Value, json};
use tracing::{debug, warn};

/// The pod's interface.
pub const INTERFACE: &str = "eth0";

#[derive(Clone, Debug)]
pub struct Options {
    pub conf_dir: PathBuf,
    pub bin_dirs: Vec<PathBuf>,
    pub cache_dir: PathBuf,
}

/// One pod to attach.
#[derive(Clone, Debug)]
pub struct Pod<'a> {
    pub sandbox_id: &'a str,
    pub netns: &'a Path,
    pub namespace: &'a str,
    pub name: &'a str,
    pub uid: &'a str,
    /// The pod's port mappings, in the format of the `portMappings` capability.
    pub port_mappings: Value,
}

pub struct Network {
    options: Options,
    plugins: Plugins,
    attachments: Attachments,
}

impl Network {
    pub fn new(options: Options) -> Self {
        Network {
            plugins: Plugins::new(options.bin_dirs.clone()),
            attachments: Attachments::new(options.cache_dir.clone()),
            options,
        }
    }

    /// Can an ADD work now? Asks the plugins (STATUS) where they know how to respond.
    pub async fn ready(&self) -> Result<(), Error> {
        let list = NetworkList::first(&self.options.conf_dir)?;
        for plugin in &list.plugins {
            self.plugins.find(&plugin.kind)?;
        }
        if !list.supports("1.1.0") {
            return Ok(());
        }
        for plugin in &list.plugins {
            let config = plugin.request(&list, None, &Value::Null);
            self.plugins
                .run(
                    &plugin.kind,
                    &Invocation::of_network(Command::Status),
                    &config,
                )
                .await?;
        }
        Ok(())
    }

    /// Attaches; on failure what the plugins did is undone. The pod's addresses, in the order of
    /// the result. `more` has the capabilities beside `portMappings`.
    pub async fn add(
        &self,
        pod: &Pod<'_>,
        more: Option<&Capabilities<'_>>,
    ) -> Result<Vec<IpAddr>, Error> {
        let list = NetworkList::first(&self.options.conf_dir)?;
        let mut attachment = Attachment::new(&list, pod);
        if let Some(more) = more {
            let mut values = more.values();
            if list.declares("bandwidth") {
                values.extend(
                    more.bandwidth()
                        .map_err(Error::InvalidConfiguration)?
                        .map(|it| ("bandwidth".into(), it)),
                );
            }
            for (name, value) in values.into_iter().filter(|(name, _)| list.declares(name)) {
                attachment.capabilities[name] = value;
            }
        }
        // Written first: an ADD cut off by a crash is known to DEL and GC.
        self.attachments.store(&attachment).await?;
        match self.add_all(&list, &attachment).await {
            Ok(result) => {
                let addresses = addresses(&result)?;
                attachment.result = Some(result);
                self.attachments.store(&attachment).await?;
                Ok(addresses)
            }
            Err(error) => {
                if let Err(undo) = self.delete_all(&list, &attachment).await {
                    warn!(pod = pod.name, namespace = pod.namespace, error = %undo, "cannot undo a failed network setup");
                }
                self.attachments.remove(&attachment.key())?;
                Err(error)
            }
        }
    }

    async fn add_all(&self, list: &NetworkList, attachment: &Attachment) -> Result<Value, Error> {
        let invocation = attachment.invocation(Command::Add);
        let mut result: Option<Value> = None;
        for plugin in &list.plugins {
            let config = plugin.request(list, result.as_ref(), &attachment.capabilities);
            let output = self.plugins.run(&plugin.kind, &invocation, &config).await?;
            result = Some(output.ok_or_else(|| Error::NoResult {
                plugin: plugin.kind.clone(),
            })?);
        }
        result.ok_or_else(|| Error::NoConfiguration {
            directory: self.options.conf_dir.clone(),
        })
    }

    /// Detaches with the configuration of the ADD. Nothing known of it: nothing to do.
    pub async fn del(&self, sandbox_id: &str) -> Result<(), Error> {
        for attachment in self.attachments.of_container(sandbox_id)? {
            if !attachment.config.is_null() {
                self.delete_all(&NetworkList::parse(&attachment.config)?, &attachment)
                    .await?;
            } else if let Err(error) = self.delete_damaged(&attachment).await {
                // No later attempt would know more.
                warn!(sandbox = sandbox_id, %error, "cannot undo a damaged network attachment");
            }
            self.attachments.remove(&attachment.key())?;
        }
        Ok(())
    }

    /// The present configuration stands in for the lost one.
    async fn delete_damaged(&self, attachment: &Attachment) -> Result<(), Error> {
        let list = NetworkList::first(&self.options.conf_dir)?;
        if list.name == attachment.network {
            self.delete_all(&list, attachment).await
        } else {
            Ok(())
        }
    }

    async fn delete_all(&self, list: &NetworkList, attachment: &Attachment) -> Result<(), Error> {
        let invocation = attachment.invocation(Command::Del);
        for plugin in list
            .plugins
            .iter()
            .rev()
            .filter(|plugin| !self.was_uninstalled(plugin))
        {
            let config = plugin.request(list, attachment.result.as_ref(), &attachment.capabilities);
            self.plugins.run(&plugin.kind, &invocation, &config).await?;
        }
        Ok(())
    }

    /// A service mesh takes its plugin out of the chain and deletes the binary, and its pods must
    /// still be able to end.
    fn was_uninstalled(&self, plugin: &Plugin) -> bool {
        let is_without_it =
            |list: NetworkList| list.plugins.iter().all(|other| other.kind != plugin.kind);
        self.plugins.find(&plugin.kind).is_err()
            && NetworkList::first(&self.options.conf_dir).is_ok_and(is_without_it)
    }

    /// Is the pod's network still as ADD made it? Networks that know no CHECK say yes.
    pub async fn check(&self, sandbox_id: &str) -> Result<(), Error> {
        for attachment in self.attachments.of_container(sandbox_id)? {
            let list = NetworkList::parse(&attachment.config)?;
            if !list.supports("0.4.0") || list.disable_check {
                continue;
            }
            let invocation = attachment.invocation(Command::Check);
            for plugin in &list.plugins {
                let config =
                    plugin.request(&list, attachment.result.as_ref(), &attachment.capabilities);
                self.plugins.run(&plugin.kind, &invocation, &config).await?;
            }
        }
        Ok(())
    }

    /// Addresses of a pod attached earlier, as the result of its ADD has them.
    pub fn addresses(&self, sandbox_id: &str) -> Result<Vec<IpAddr>, Error> {
        for attachment in self.attachments.of_container(sandbox_id)? {
            if let Some(result) = &attachment.result {
                return addresses(result);
            }
        }
        Ok(Vec::new())
    }

    /// Returns the IDs of all that is attached.
    pub fn ids(&self) -> Result<Vec<String>, Error> {
        Ok(self
            .attachments
            .all()?
            .into_iter()
            .map(|attachment| attachment.container_id)
            .collect())
    }

    /// Detaches every container that is not among `living`, and lets plugins that know GC drop what
    /// only they know of.
    pub async fn collect_garbage(&self, living: &HashSet<String>) -> Result<(), Error> {
        for attachment in self.attachments.all()? {
            if !living.contains(&attachment.container_id) {
                debug!(
                    container = attachment.container_id,
                    "removing a left-over network attachment"
                );
                self.del(&attachment.container_id).await?;
            }
        }
        let list = match NetworkList::first(&self.options.conf_dir) {
            Ok(list) if list.supports("1.1.0") && !list.disable_gc => list,
            _ => return Ok(()),
        };
        let valid: Vec<Value> = self
            .attachments
            .all()?
            .into_iter()
            .map(|attachment| json!({ "containerID": attachment.container_id, "ifname": attachment.interface }))
            .collect();
        for plugin in &list.plugins {
            let config =
                Plugin::with_valid_attachments(plugin.request(&list, None, &Value::Null), &valid);
            self.plugins
                .run(&plugin.kind, &Invocation::of_network(Command::Gc), &config)
                .await?;
        }
        Ok(())
    }
}

/// Returns the addresses of the pod's own interface from a CNI result. A plugin such as Multus
/// reports additional interfaces too.
fn addresses(result: &Value) -> Result<Vec<IpAddr>, Error> {
    let interface =
        |ip: &Value| result["interfaces"].get(usize::try_from(ip["interface"].as_u64()?).ok()?);
    let mut ips: Vec<&Value> = result["ips"].as_array().into_iter().flatten().collect();
    let is_own = |ip: &&Value| interface(ip).is_none_or(|interface| interface["name"] == INTERFACE);
    if ips.iter().any(is_own) {
        ips.retain(is_own);
    }
    // As results before version 0.3.0 have them.
    let old = [&result["ip4"]["ip"], &result["ip6"]["ip"]]
        .into_iter()
        .filter_map(Value::as_str);
    let mut found: Vec<IpAddr> = Vec::with_capacity(ips.len());
    for text in ips
        .iter()
        .map(|ip| ip["address"].as_str().unwrap_or_default())
        .chain(old)
    {
        let address = text.split('/').next().unwrap_or_default();
        found.push(address.parse().map_err(|_| Error::InvalidResult {
            what: format!("{text:?} is not an address"),
        })?);
    }
    if found.is_empty() {
        return Err(Error::InvalidResult {
            what: "no IP address".into(),
        });
    }
    // Whatever order the plugins chose. A node whose first address is of IPv6 turns it round.
    found.sort_by_key(IpAddr::is_ipv6);
    Ok(found)
}

#[cfg(test)]
mod tests;

/// The MTU cap for interfaces that carry more than any Ethernet does, such as loopback.
pub const MAX_MTU: u32 = 9000;
