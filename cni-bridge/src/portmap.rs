//! `type: portmap`: the host ports of pods that another plugin has attached. It stands behind that
//! plugin in a chain and hands on what came before. `type: bridge` opens host ports by itself.

use std::collections::HashSet;

use crate::protocol::{CniResult, Error, Request};
use crate::{nft, sysctl};

/// Opens the pod's host ports, if it has any; what is open already stays as it is.
pub fn open(request: &Request, result: &CniResult) -> Result<(), Error> {
    let mappings = &request.config.runtime_config.port_mappings;
    if mappings.is_empty() {
        return Ok(());
    }
    // Replies to the node's loopback address come in by these.
    for interface in result
        .interfaces
        .iter()
        .filter(|interface| interface.sandbox.is_empty())
    {
        let name = format!("net/ipv4/conf/{}/route_localnet", interface.name);
        if std::path::Path::new("/proc/sys").join(&name).exists() {
            sysctl::set(&name, "1")?;
        }
    }
    result.ips.iter().try_for_each(|ip| {
        nft::open_ports(
            &request.config.name,
            &request.container_id,
            ip.address,
            mappings,
        )
    })
}

pub fn close(request: &Request) -> Result<(), Error> {
    if request.config.runtime_config.port_mappings.is_empty() {
        return Ok(());
    }
    nft::close_ports(&request.config.name, &request.container_id)
}

pub fn add(request: &Request) -> Result<CniResult, Error> {
    let previous = previous(request)?;
    open(request, &previous)?;
    Ok(previous)
}

/// Ports that somebody closed by emptying the node's tables are opened again.
pub fn check(request: &Request) -> Result<(), Error> {
    open(request, &previous(request)?)
}

pub fn gc(request: &Request) -> Result<(), Error> {
    let Some(valid) = &request.config.valid_attachments else {
        return Err(Error::config("GC needs cni.dev/valid-attachments"));
    };
    let containers: HashSet<&str> = valid
        .iter()
        .map(|attachment| attachment.container_id.as_str())
        .collect();
    nft::retain_ports(&request.config.name, &containers)
}

fn previous(request: &Request) -> Result<CniResult, Error> {
    request
        .config
        .prev_result
        .clone()
        .ok_or_else(|| Error::config("portmap must be called as chained plugin"))
}
