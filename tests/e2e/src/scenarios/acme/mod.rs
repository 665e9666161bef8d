//! Certificates from pebble, with Knot as the name server: none is ordered twice, and each
//! namespace gets only its own.

mod challenges;
mod cloudflare;
mod front;
mod interruptions;
mod knot;
mod messages;
mod obstacles;
mod site;

use keelson_harness::{Result, Scenario};
use site::{Site, certificate, certificate_id, ingress, told, until, with_site};

use super::World;

pub const SCENARIO: Scenario<World> = Scenario::apart("acme-orders-and-dns", || with_site(story));
pub const LONG: [Scenario<World>; 2] = [
    Scenario::apart("acme-interrupted-at-each-step", || {
        with_site(interruptions::story)
    }),
    Scenario::apart("acme-obstacles-and-shares", || with_site(obstacles::story)),
];

fn story(site: &Site<'_>) -> Result<()> {
    let (shop, lab, rival) = (
        site.namespace("shop")?,
        site.namespace("lab")?,
        site.namespace("rival")?,
    );
    shop.run("create quota none --hard=secrets=0")?;
    ingress(&shop, "web", "shop.web.test")?;
    told(&shop, "web", "keelson-acme-eab")?;
    site.bind_account()?;

    // Another ACME client has a value at the same name.
    let (challenge, foreign) = ("_acme-challenge.corp.test", "\"of somebody else\"");
    knot::update("add", challenge, foreign)?;
    site.set_tsig_secret(knot::TSIG_SECRET)?;
    site.set_cloudflare_token(cloudflare::TOKEN)?;
    site.front
        .state()
        .limits
        .extend([("limited.web.test", "86400"), ("brief.web.test", "1")]);
    ingress(&lab, "wild", "*.corp.test corp.test www.corp.test")?;
    ingress(&lab, "cloud", "nas.lan.cloud.test")?;
    ingress(&rival, "wild", "*.corp.test")?;
    ingress(&rival, "wide", "*.lan.cloud.test")?;
    ingress(&rival, "limited", "limited.web.test")?;
    ingress(&rival, "brief", "brief.web.test")?;
    ingress(&rival, "lost", "lost.corp.invalid")?;
    rival.run("create ingress moved --rule=moved.web.test/*=web:80 --annotation=cert-manager.io/cluster-issuer=old")?;

    told(&rival, "moved", "keelson.dev/acme=true")?;
    told(&rival, "wild", "does not own that wildcard")?;
    told(&rival, "wide", "a host of another namespace")?;
    told(&rival, "limited", "too many orders")?;
    told(&rival, "lost", "must lead to port 80")?;
    told(&shop, "web", "exceeded quota")?;
    until("`why` names the quota", || {
        Ok(site
            .why("ingress/web --namespace=shop")?
            .contains("exceeded quota"))
    })?;
    for host in [
        "any.corp.test",
        "corp.test",
        "nas.lan.cloud.test",
        "brief.web.test",
    ] {
        site.serves(host)?;
    }
    until("the TXT records are removed", || {
        Ok(knot::query(challenge, "TXT")? == foreign
            && site.front.state().cloudflare.records.is_empty())
    })?;
    assert_eq!(
        (site.issued(), site.front.state().cloudflare.created),
        (4, 1)
    );

    // The next leader finds the certificate that is kept, the server's Retry-After, and a window
    // for renewal that has passed.
    let old = certificate(&rival, "brief")?;
    let id = certificate_id(&old)?;
    site.front.state().overdue.push(id.clone());
    site.kill_controllers()?;
    shop.run("delete quota none")?;
    site.serves("shop.web.test")?;
    until("the certificate is renewed", || {
        Ok(certificate(&rival, "brief")? != old)
    })?;
    assert_eq!(
        site.front
            .orders("brief.web.test")
            .last()
            .map(|order| &order["replaces"]),
        Some(&id.into())
    );
    let orders = [
        "shop.web.test",
        "limited.web.test",
        "*.corp.test",
        "*.lan.cloud.test",
    ];
    assert_eq!(
        (
            orders.map(|host| site.front.orders(host).len()),
            site.issued()
        ),
        ([1, 1, 1, 0], 5)
    );
    until("the Ingress has no error", || {
        Ok(shop
            .run("get ingress web --output=jsonpath={..error}")?
            .is_empty())
    })?;
    challenges::story(site, &lab)
}
