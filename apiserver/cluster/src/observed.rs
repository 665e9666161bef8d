//! What this API server has lately seen of workloads and webhooks, for `keelson why`. Like metrics,
//! it is in memory and of the process.

use std::hash::Hash;
use std::sync::LazyLock;
use std::time::Duration;

use apiserver_auth::request_info::RequestInfo;
use apiserver_registry::user::User;
use keelson_process::recent::{RETENTION, Recent};
use serde::{Deserialize, Serialize};

const MAX_TEXT_LENGTH: usize = 320;
/// An operator that has stopped is missed only when the next object is made for it.
const WATCH_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// Recent observations of one type, grouped by namespace. The detail of each is a message.
type Account<Key> = LazyLock<Recent<String, Key, String>>;

static DENIALS: Account<Access> = LazyLock::new(|| Recent::new(128, 2048, RETENTION));
static WATCHES: Account<Access> = LazyLock::new(|| Recent::new(256, 2048, WATCH_RETENTION));
static WEBHOOKS: Account<Call> = LazyLock::new(|| Recent::new(32, 512, RETENTION));

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Access {
    pub user: String,
    /// The name of the pod to which the token is bound, if it is bound to one.
    pub pod: String,
    pub verb: String,
    pub group: String,
    /// With its subresource, as in a Role. A path begins with a slash.
    pub resource: String,
    /// Empty for the whole cluster.
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Call {
    pub webhook: String,
    pub configuration: String,
    pub is_mutating: bool,
    pub outcome: Outcome,
    pub group: String,
    pub resource: String,
    /// The name of the object, if the webhook denied the request.
    pub name: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Outcome {
    Slow,
    Denied,
    Failed,
    /// It failed, and its failure policy let the request pass.
    Ignored,
}

#[derive(Serialize, Deserialize)]
pub struct Noted<What> {
    /// The namespace of the service account, or of the object that a webhook was called for.
    pub namespace: String,
    pub what: What,
    pub message: String,
    pub count: u64,
    pub seconds_ago: u32,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observed {
    pub denials: Vec<Noted<Access>>,
    /// The watches of kinds that may be custom resources.
    pub watches: Vec<Noted<Access>>,
    pub webhooks: Vec<Noted<Call>>,
}

fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_LENGTH)].to_owned()
}

/// A request has been allowed or denied. Most cost two comparisons.
pub fn decided(user: &User, info: &RequestInfo<'_>, is_allowed: bool) {
    if is_allowed && !(matches!(info.verb, "watch" | "list") && info.group.contains('.')) {
        return;
    }
    let account = user
        .name
        .strip_prefix(User::SERVICE_ACCOUNT)
        .and_then(|rest| rest.split_once(':'));
    // An operator outside the cluster has any name. A person lists, too.
    let is_operator = is_allowed && info.verb == "watch" && !user.name.starts_with("system:");
    let Some(namespace) = account
        .map(|(namespace, _)| namespace)
        .or(is_operator.then_some(""))
    else {
        return;
    };
    let pod = user
        .extra
        .get("authentication.kubernetes.io/pod-name")
        .and_then(|names| names.first());
    let resource = match (info.path, info.subresource) {
        ("", "") => shortened(info.resource),
        ("", subresource) => shortened(&format!("{}/{subresource}", info.resource)),
        (path, _) => shortened(path),
    };
    let access = Access {
        user: shortened(&user.name),
        pod: pod.map(|pod| shortened(pod)).unwrap_or_default(),
        verb: shortened(info.verb),
        group: shortened(info.group),
        resource,
        namespace: shortened(info.namespace),
        name: shortened(&info.name),
    };
    if is_allowed { &WATCHES } else { &DENIALS }.note(
        &shortened(namespace),
        &access,
        String::new(),
    );
}

pub fn webhook(namespace: &str, call: &Call, message: &str) {
    WEBHOOKS.note(&shortened(namespace), call, shortened(message));
}

impl Observed {
    pub fn of_this_server() -> Observed {
        fn all<What: Hash + Eq + Clone>(account: &Account<What>) -> Vec<Noted<What>> {
            let noted = account
                .entries(|_| true)
                .into_iter()
                .map(|(namespace, what, entry)| Noted {
                    namespace,
                    what,
                    count: entry.count,
                    seconds_ago: entry.seconds_ago(),
                    message: entry.detail,
                });
            noted.collect()
        }
        Observed {
            denials: all(&DENIALS),
            watches: all(&WATCHES),
            webhooks: all(&WEBHOOKS),
        }
    }
}
