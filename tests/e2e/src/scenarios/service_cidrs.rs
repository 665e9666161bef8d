//! A cluster whose range of Services is full gets a further ServiceCIDR, and gives it up again.

use keelson_harness::{Fleet, Machine, Result, Scenario};
use serde_json::json;

use super::World;
use super::machines::{create, deployment, load_image, on_machines, until};

pub const LONG: Scenario<World> =
    Scenario::apart("service-cidrs", || on_machines(["first"], story));

fn story(_: &Fleet, [server]: &mut [Machine; 1]) -> Result<()> {
    server.start("up --service-cidr=10.96.0.0/27")?;
    load_image(server)?;
    create(server, &deployment(1))?;
    let expose =
        |words: &str| server.kubectl(&format!("expose deployment web --port=80 --name={words}"));
    let is_rejected =
        |words: &str, why: &str| expose(words).is_err_and(|error| error.to_string().contains(why));
    let add = |name: &str, cidr: &str| {
        let (metadata, spec) = (json!({ "name": name }), json!({ "cidrs": [cidr] }));
        create(
            server,
            &json!({ "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": metadata, "spec": spec }),
        )
    };
    let says = |name: &str, words| {
        until(1, words, || {
            server.kubectl(&format!(
                "get servicecidr {name} --output=jsonpath={{.status}}"
            ))
        })
    };
    let responds = || {
        until(1, "web-", || {
            server.kubectl("exec deployment/web -- timeout 3 wget -qO- http://further")
        })
    };

    add("of-nodes", "198.18.0.0/24")?;
    says("of-nodes", "Overlapping")?;
    assert!((0..32).any(|number| is_rejected(&format!("web-{number}"), "range is full")));

    add("more", "10.97.0.0/24")?;
    says("more", "is ready")?;
    expose("chosen --cluster-ip=10.97.0.5")?;
    expose("further")?;
    assert!(server.kubectl("get service further")?.contains("10.97.0."));
    responds()?;
    expose("intruder --external-ip=10.97.0.6")?;
    until(1, "lies in the range", || {
        server.kubectl("get events --field-selector=reason=AddressNotServed")
    })?;
    assert!(!server.shell("nft list ruleset")?.contains("198.18.0.0/24"));

    server.kubectl("delete servicecidr more of-nodes --wait=false")?;
    says("more", "Terminating")?;
    assert!(is_rejected("late --cluster-ip=10.97.0.7", "does not match"));
    until(0, "of-nodes", || server.kubectl("get servicecidrs"))?;
    says("more", "Terminating")?;
    responds()?;
    server.kubectl("delete service chosen further intruder")?;
    until(0, "more", || server.kubectl("get servicecidrs"))
}
