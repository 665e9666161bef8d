//! Whatever keeps a certificate from its Secret costs no second one, and one namespace's orders
//! leave the others theirs.

use keelson_harness::{Kubectl, Result};
use serde_json::json;

use super::site::{Site, certificate, ingress, told, until};
use super::{cloudflare, knot};

pub fn story(site: &Site<'_>) -> Result<()> {
    let shop = site.namespace("shop")?;
    site.bind_account()?;
    unrecorded(site, &shop)?;
    denied(site, &shop)?;
    taken(site, &shop)?;
    wrong_credentials(site, &shop)?;
    left_behind(site, &shop)?;
    shares(site, &shop)
}

/// Nothing is ordered that could not be remembered. A Secret that goes soon after it came is put
/// back.
fn unrecorded(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    site.set_tsig_secret(knot::TSIG_SECRET)?;
    site.system.run("create quota none --hard=secrets=0")?;
    until("the quota counts", || {
        Ok(site.system.get("resourcequota none")?["status"]["used"].is_object())
    })?;
    ingress(shop, "first", "first.corp.test")?;
    told(shop, "first", "cannot be recorded")?;
    assert!(site.front.state().orders.is_empty());
    site.system.run("delete quota none")?;
    let first = certificate(shop, "first")?;
    shop.run("delete secret first-tls")?;
    assert_eq!((certificate(shop, "first")?, site.issued()), (first, 1));
    Ok(())
}

/// A policy rejects the Secret by its name, and quotes its key. The certificate goes to the Secret
/// that is named next.
fn denied(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    let object = |kind: &str, spec| json!({ "apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": { "name": "names" }, "spec": spec });
    let rule = json!({ "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"] });
    let validation = json!({ "expression": "object.metadata.name != 'denied-tls'",
        "messageExpression": "'it has the key ' + string(object.data['tls.key'])" });
    let policy =
        json!({ "matchConstraints": { "resourceRules": [rule] }, "validations": [validation] });
    shop.feed(
        "apply --filename=-",
        &object("ValidatingAdmissionPolicy", policy).to_string(),
    )?;
    let binding = json!({ "policyName": "names", "validationActions": ["Deny"] });
    shop.feed(
        "apply --filename=-",
        &object("ValidatingAdmissionPolicyBinding", binding).to_string(),
    )?;
    until("the policy holds", || {
        Ok(!shop
            .attempt("create secret generic denied-tls --dry-run=server", None)?
            .succeeded())
    })?;

    ingress(shop, "denied", "denied.web.test")?;
    told(shop, "denied", "it has the key [hidden]")?;
    shop.run("delete ingress denied")?;
    ingress(shop, "renamed", "denied.web.test")?;
    certificate(shop, "renamed")?;
    assert_eq!(site.issued(), 2);
    Ok(())
}

/// Another client creates the Secret while the order is under way, and makes it immutable.
fn taken(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    site.front.state().trap = Some("POST /finalize-order");
    ingress(shop, "taken", "taken.web.test")?;
    until("the certificate is asked for", || {
        Ok(site.front.state().is_holding)
    })?;
    shop.run("create secret generic taken-tls --from-literal=own=data")?;
    shop.run(r#"patch secret taken-tls --patch={"immutable":true}"#)?;
    site.front.release();
    told(shop, "taken", "not made by ACME")?;
    shop.run("annotate secret taken-tls keelson.dev/acme-order=replace")?;
    told(shop, "taken", "immutable")?;
    shop.run("delete secret taken-tls")?;
    site.system.run("annotate configmap keelson-acme retry=1")?;
    site.serves("taken.web.test")?;
    assert_eq!(site.issued(), 3);

    shop.run("create secret generic adopted-tls --from-literal=own=data")?;
    ingress(shop, "adopted", "adopted.web.test")?;
    told(shop, "adopted", "not made by ACME")?;
    assert!(site.front.orders("adopted.web.test").is_empty());
    shop.run("annotate secret adopted-tls keelson.dev/acme-order=replace")?;
    site.serves("adopted.web.test")
}

/// Once they are corrected, the same orders go on without waiting for the back-off.
fn wrong_credentials(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    site.set_tsig_secret("d3Jvbmc=")?;
    site.set_cloudflare_token(&format!("{}-revoked", cloudflare::TOKEN))?;
    ingress(shop, "signed", "*.signed.corp.test")?;
    ingress(shop, "cloud", "*.lan.cloud.test")?;
    told(shop, "signed", "BADSIG")?;
    told(shop, "cloud", "Invalid access token")?;
    site.set_tsig_secret(knot::TSIG_SECRET)?;
    site.set_cloudflare_token(cloudflare::TOKEN)?;
    site.serves("a.signed.corp.test")?;
    site.serves("a.lan.cloud.test")?;
    assert_eq!(
        ["*.signed.corp.test", "*.lan.cloud.test"].map(|host| site.front.orders(host).len()),
        [1, 1]
    );
    Ok(())
}

/// One name server cannot be asked, and the key is changed while the order waits for it.
fn left_behind(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    let set_key = |secret: &str| {
        let data = json!({ "domains": "far.corp.test", "server": "localhost:53", "name-servers": "127.0.0.1, 127.0.0.1:54",
            "tsig-name": "long-key", "tsig-algorithm": "HMAC-SHA512", "tsig-secret": secret });
        site.set_secret("keelson-acme-dns-far", data)
    };
    let has_txt =
        || knot::query("_acme-challenge.far.corp.test", "TXT").map(|found| !found.is_empty());
    set_key(knot::TSIG_SECRET)?;
    ingress(shop, "far", "far.corp.test")?;
    until("the TXT record is made", has_txt)?;
    set_key("d3Jvbmc=")?;
    site.serves("far.corp.test")?;
    told(shop, "far", "ChallengeNotRemoved")?;
    set_key(knot::TSIG_SECRET)?;
    until("the TXT record is removed", || Ok(!has_txt()?))
}

/// Neither deleting Ingresses nor a restart gives a namespace more than its share.
fn shares(site: &Site<'_>, shop: &Kubectl) -> Result<()> {
    let greedy = site.namespace("greedy")?;
    site.system.run(
        r#"patch configmap keelson-acme --patch={"data":{"certificates-per-namespace":"4"}}"#,
    )?;
    let before = site.issued();
    for number in 0..12 {
        ingress(
            &greedy,
            &format!("web{number}"),
            &format!("greedy{number}.web.test"),
        )?;
    }
    until("it has its share", || {
        Ok(greedy.get("secrets")?["items"].as_array().map(Vec::len) == Some(4))
    })?;
    greedy.run("delete ingress --all")?;
    site.kill_controllers()?;
    ingress(&greedy, "more", "more.web.test")?;
    told(&greedy, "more", "certificates-per-namespace")?;
    ingress(shop, "modest", "modest.web.test")?;
    site.serves("modest.web.test")?;
    assert_eq!(site.issued(), before + 5);
    Ok(())
}
