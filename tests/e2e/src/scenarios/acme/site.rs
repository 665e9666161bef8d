//! A cluster of one node with an ACME server and a name server, on a machine that has no way out.

use std::sync::Arc;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use keelson_harness::{
    Background, Kubectl, MACHINE, Network, Result, Shape, catching, eventually,
    on_a_machine_of_its_own, program, run,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::front::{self, Front};
use super::{cloudflare, knot};
use crate::scenarios::World;

const BINDING_KEY: &str = "dGhlLWtleS1vZi10aGUtZXh0ZXJuYWwtYWNjb3VudD8_Pz8";

pub struct Site<'a> {
    world: &'a World,
    pub system: Kubectl,
    pub front: Arc<Front>,
    pebble: Background,
    _knot: Background,
    directory: tempfile::TempDir,
}

/// The directory is named, and wants an external account.
pub fn with_site(story: fn(&Site<'_>) -> Result<()>) -> Result<()> {
    on_a_machine_of_its_own(|| {
        let world = World::of(Shape {
            nodes: 1,
            members: 1,
            network: Network::Host,
        })?;
        world.cluster.up(world.shape, &world.flags())?;
        let site = Site::start(&world)?;
        catching(|| story(&site).and_then(|()| site.nothing_confidential_is_told()))
            .map_err(|error| format!("{error}\n{}", world.report()).into())
    })
}

pub fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    eventually(what, || {
        if holds()? {
            Ok(())
        } else {
            Err("it does not hold".into())
        }
    })
}

/// Waits for an event of the Ingress.
pub fn told(kubectl: &Kubectl, ingress: &str, text: &str) -> Result<()> {
    eventually(&format!("an event says {text:?}"), || {
        let events = kubectl.get("events")?;
        let all = events["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter(|it| it["involvedObject"]["name"] == ingress);
        let messages: String = all
            .map(|event| format!("{}: {}\n", event["reason"], event["message"]))
            .collect();
        if messages.contains(text) {
            Ok(())
        } else {
            Err(messages.into())
        }
    })
}

/// One that asks for a certificate in the Secret `NAME-tls`.
pub fn ingress(kubectl: &Kubectl, name: &str, hosts: &str) -> Result<()> {
    let rules: String = hosts
        .split(' ')
        .map(|host| format!(" --rule={host}/*=web:80"))
        .collect();
    kubectl
        .run(&format!(
            "create ingress {name}{rules} --annotation=keelson.dev/acme=true"
        ))
        .map(drop)
}

/// Waits for the certificate of the Ingress, and returns its PEM.
pub fn certificate(kubectl: &Kubectl, ingress: &str) -> Result<String> {
    eventually(&format!("{ingress} has a certificate"), || {
        let secret = kubectl.get(&format!("secret {ingress}-tls"))?;
        Ok(String::from_utf8(BASE64_STANDARD.decode(
            secret["data"]["tls.crt"].as_str().ok_or("no tls.crt")?,
        )?)?)
    })
}

/// What RFC 9773 calls the certificate, worked out with OpenSSL.
pub fn certificate_id(pem: &str) -> Result<String> {
    let part = |flags: &[&str]| -> Result<Vec<u8>> {
        let printed = run("openssl", &[&["x509", "-noout"], flags].concat(), Some(pem))?.stdout;
        let hex = printed
            .trim()
            .rsplit(['=', ' '])
            .next()
            .unwrap_or_default()
            .replace("keyid", "")
            .replace(':', "");
        (0..hex.len())
            .step_by(2)
            .map(|at| Ok(u8::from_str_radix(&hex[at..at + 2], 16)?))
            .collect()
    };
    let (issuer, mut serial) = (
        part(&["-ext", "authorityKeyIdentifier"])?,
        part(&["-serial"])?,
    );
    if serial.first().is_some_and(|byte| *byte > 127) {
        serial.insert(0, 0);
    }
    Ok([issuer, serial]
        .map(|bytes| BASE64_URL_SAFE_NO_PAD.encode(bytes))
        .join("."))
}

impl<'a> Site<'a> {
    fn start(world: &'a World) -> Result<Site<'a>> {
        let directory = tempfile::tempdir()?;
        let file = |name: &str| directory.path().join(name).display().to_string();
        let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let settings = json!({ "listenAddress": front::PEBBLE, "managementListenAddress": "127.0.0.1:15000",
            "certificate": file("ca.crt"), "privateKey": file("key"), "httpPort": 80, "tlsPort": 443,
            "externalAccountBindingRequired": true, "externalAccountMACKeys": { "customer": BINDING_KEY } });
        std::fs::write(file("ca.crt"), identity.cert.pem())?;
        std::fs::write(file("key"), identity.signing_key.serialize_pem())?;
        std::fs::write(
            file("pebble.json"),
            json!({ "pebble": settings }).to_string(),
        )?;
        let words = format!(
            "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 pebble -config {} -dnsserver 127.0.0.1:53",
            file("pebble.json")
        );
        let pebble = Background::start("env", &Vec::from_iter(words.split(' ')))?;
        let (knot, front) = (knot::start(directory.path())?, Front::start(&identity)?);
        let system = world.kubectl()?.within("kube-system");
        let site = Site {
            world,
            system,
            front,
            pebble,
            _knot: knot,
            directory,
        };
        let (ca, root) = (site.file("ca.crt"), site.file("root.crt"));
        eventually("pebble runs", || {
            curl(&format!(
                "--cacert {ca} --output {root} https://127.0.0.1:15000/roots/0"
            ))
        })?;
        let directory = format!("--from-literal=directory=https://{}/dir", front::ADDRESS);
        site.system.run(&format!(
            "create configmap keelson-acme {directory} --from-file={ca}"
        ))?;
        Ok(site)
    }

    fn file(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    pub fn namespace(&self, name: &str) -> Result<Kubectl> {
        self.system.run(&format!("create namespace {name}"))?;
        Ok(self.system.within(name))
    }

    pub fn set_secret(&self, name: &str, data: serde_json::Value) -> Result<()> {
        let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": name }, "stringData": data });
        self.system
            .feed("apply --filename=-", &secret.to_string())
            .map(drop)
    }

    pub fn bind_account(&self) -> Result<()> {
        self.set_secret(
            "keelson-acme-eab",
            json!({ "key-id": "customer", "hmac-key": BINDING_KEY }),
        )
    }

    pub fn set_tsig_secret(&self, secret: &str) -> Result<()> {
        let data = json!({ "domains": "corp.test", "server": "127.0.0.1", "tsig-name": knot::TSIG_NAME, "tsig-secret": secret });
        self.set_secret("keelson-acme-dns", data)
    }

    /// The domain is below the zone, which has to be found.
    pub fn set_cloudflare_token(&self, token: &str) -> Result<()> {
        let (url, ca) = (
            format!("https://{}{}", front::ADDRESS, cloudflare::PREFIX),
            self.file("ca.crt"),
        );
        let data = json!({ "domains": "lan.cloud.test", "cloudflare-token": token, "cloudflare-url": url,
            "ca.crt": std::fs::read_to_string(ca)? });
        self.set_secret("keelson-acme-dns-cloudflare", data)
    }

    /// How many certificates pebble has made.
    pub fn issued(&self) -> usize {
        self.pebble.printed().matches("Issued certificate").count()
    }

    /// Waits until the gateway has a certificate of pebble's for the host.
    pub fn serves(&self, host: &str) -> Result<()> {
        let flags = format!(
            "--cacert {} --resolve {host}:443:{MACHINE} https://{host}/",
            self.file("root.crt")
        );
        eventually(&format!("{host} has a valid certificate"), || curl(&flags))
    }

    /// The supervisor starts another, which takes over as a new leader.
    pub fn kill_controllers(&self) -> Result<()> {
        let pid = || self.world.cluster.pid_of("controllers");
        let before = pid()?;
        kill(Pid::from_raw(before), Signal::SIGKILL)?;
        until("the controllers are started again", || Ok(pid()? != before))
    }

    pub fn why(&self, words: &str) -> Result<String> {
        let kubeconfig = self.world.cluster.configuration().join("admin.kubeconfig");
        let words = format!("why {words} --kubeconfig={}", kubeconfig.display());
        Ok(run(program("keelson")?, &Vec::from_iter(words.split(' ')), None)?.stdout)
    }

    fn nothing_confidential_is_told(&self) -> Result<()> {
        let log = std::fs::read_to_string(
            self.world
                .cluster
                .root()
                .join("var/log/keelson/controllers.log"),
        )?;
        let told = log
            + &self
                .system
                .run("get events --all-namespaces --output=json")?;
        // The last two are how every private key begins, in PEM and in the base64 of that.
        for secret in [
            BINDING_KEY,
            knot::TSIG_SECRET,
            cloudflare::TOKEN,
            "MIGHAgEAMBMG",
            "LS0tLS1CRUdJTiBQUklW",
        ] {
            assert!(
                !told.contains(secret),
                "{secret} is in an event or in the log"
            );
        }
        Ok(())
    }
}

fn curl(flags: &str) -> Result<()> {
    let output = run(
        "curl",
        &Vec::from_iter(format!("-sS --noproxy * --max-time 20 {flags}").split(' ')),
        None,
    )?;
    if output.succeeded() {
        Ok(())
    } else {
        Err(output.stderr.into())
    }
}
