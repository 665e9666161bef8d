//! The leader is killed after each request of an order has been carried out, and before it has the
//! response.

use keelson_harness::{Kubectl, Result};

use super::site::{Site, certificate, ingress, until};
use super::{cloudflare, knot};

/// With the domain, which chooses the challenge.
const STEPS: [(&str, &str); 10] = [
    ("POST /order-plz", "web.test"),
    ("POST /authZ", "web.test"),
    ("POST /chalZ", "web.test"),
    ("POST /chalZ", "corp.test"),
    ("POST /my-order", "corp.test"),
    ("POST /finalize-order", "web.test"),
    ("POST /finalize-order", "corp.test"),
    ("POST /certZ", "corp.test"),
    ("POST /client/v4", "lan.cloud.test"),
    ("DELETE /client/v4", "lan.cloud.test"),
];

pub fn story(site: &Site<'_>) -> Result<()> {
    let shop = site.namespace("shop")?;
    site.bind_account()?;
    site.set_tsig_secret(knot::TSIG_SECRET)?;
    site.set_cloudflare_token(cloudflare::TOKEN)?;
    for (number, (step, domain)) in STEPS.into_iter().enumerate() {
        let (name, host) = (format!("web{number}"), format!("web{number}.{domain}"));
        reach(site, &shop, step, &name, &host)?;
        site.kill_controllers()?;
        site.front.release();
        certificate(&shop, &name)?;
        site.serves(&host)?;
        until("the TXT record is removed", || has_no_txt(&host))?;
        // An order whose URL never arrived cannot be continued, and costs no certificate.
        let orders = if step == "POST /order-plz" { 2 } else { 1 };
        assert_eq!(
            (site.front.orders(&host).len(), site.issued()),
            (orders, number + 1),
            "after {step}"
        );
    }

    // The next leader has neither an Ingress nor a directory, and cleans up all the same.
    shop.run("delete ingress --all")?;
    for (step, host) in [
        ("POST /chalZ", "gone.corp.test"),
        ("POST /client/v4", "gone.lan.cloud.test"),
    ] {
        reach(site, &shop, step, "gone", host)?;
        assert!(!has_no_txt(host)?);
        site.kill_controllers()?;
        shop.run("delete ingress gone")?;
        if step == "POST /client/v4" {
            site.system.run("delete configmap keelson-acme")?;
        }
        site.front.release();
        until("the TXT record is removed", || has_no_txt(host))?;
    }
    Ok(())
}

fn reach(
    site: &Site<'_>,
    kubectl: &Kubectl,
    step: &'static str,
    name: &str,
    host: &str,
) -> Result<()> {
    site.front.state().trap = Some(step);
    ingress(kubectl, name, host)?;
    until(&format!("the order comes to {step}"), || {
        Ok(site.front.state().is_holding)
    })
}

fn has_no_txt(host: &str) -> Result<bool> {
    Ok(knot::query(&format!("_acme-challenge.{host}"), "TXT")?.is_empty())
}
