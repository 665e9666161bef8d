//! In a domain with credentials, DNS-01 is used only where it is needed or asked for.

use keelson_harness::{Kubectl, Result};

use super::knot;
use super::site::{Site, certificate, ingress, told};

pub fn story(site: &Site<'_>, lab: &Kubectl) -> Result<()> {
    // Both have their addresses from wildcard records, and each update of the zone would change its
    // serial.
    let zone = knot::query("corp.test", "SOA")?;
    ingress(lab, "open", "shop.open.corp.test")?;
    ingress(lab, "closed", "shop.closed.corp.test")?;
    certificate(lab, "open")?;
    assert_eq!(knot::query("corp.test", "SOA")?, zone);
    told(lab, "closed", "DNS-01 follows")?;
    assert_eq!(knot::query("corp.test", "SOA")?, zone);

    ingress(lab, "private", "private.corp.test")?;
    let asking = serde_json::json!({ "domains": "closed.corp.test", "challenge": "dns-01", "server": "127.0.0.1",
        "tsig-name": knot::TSIG_NAME, "tsig-secret": knot::TSIG_SECRET });
    site.set_secret("keelson-acme-dns-closed", asking)?;
    certificate(lab, "closed")?;
    certificate(lab, "private")?;
    assert_eq!(site.front.orders("private.corp.test").len(), 2);
    Ok(())
}
