//! Does what `keelson why` advises for a volume that gets no pods, and always chooses the newer
//! data where that is offered.

use keelson_harness::{Result, eventually, require};

use super::super::retired_copies;
use super::site::Site;

/// Returns the subcommand of `keelson volume` that it has typed, if any.
pub fn follow_advice(site: &Site) -> Result<Option<&'static str>> {
    let said = site.why();
    if said.contains("older than its standby") {
        return site
            .keelson("volume failover db --yes")
            .map(|_| Some("failover"));
    }
    if let Some((id, _)) = said
        .split_once("keelson volume recover ")
        .and_then(|(_, rest)| rest.split_once(';'))
    {
        let listed = retired_copies(&site.server)?
            .into_iter()
            .find(|copy| copy.id == id);
        require(
            listed.is_some_and(|copy| copy.freed_at().is_none()),
            "the newer copy is not listed as kept",
        )?;
        return recover(site, id).map(|()| Some("recover"));
    }
    said.contains("has lost writes")
        .then(|| site.keelson("volume accept db --yes").map(|_| "accept"))
        .transpose()
}

/// Gives the pod a retired copy in place of its volume.
pub fn recover(site: &Site, id: &str) -> Result<()> {
    delete_claim(site)?;
    site.keelson(&format!("volume recover {id}"))?;
    site.server
        .kubectl("scale statefulset db --replicas=1")
        .map(drop)
}

pub fn delete_claim(site: &Site) -> Result<()> {
    site.server.kubectl("scale statefulset db --replicas=0")?;
    site.server
        .kubectl("delete persistentvolumeclaim db --wait=false")?;
    eventually("the claim is gone", || {
        let left = site
            .server
            .kubectl("get persistentvolumeclaim/db pod/db-0 --ignore-not-found")?;
        require(left.is_empty(), left)
    })
}
