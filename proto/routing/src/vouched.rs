//! The headers by which a backend learns from the gateway who its client is. No client may send
//! them itself.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use http::HeaderName;
use keelson_client::ObjectKey;

use crate::header_names::{canonical, is_credential, is_set_by_gateway};
use crate::table::Table;

/// The names are canonical.
pub type Vouched = Arc<HashSet<String>>;

/// A backend cannot tell by which rule a request has come. So what one rule vouches for is taken
/// from the requests of all rules that lead to the same Service. Only Ingresses vouch, and those
/// name no Service of another namespace.
pub fn by_service(table: &Table) -> HashMap<ObjectKey, Vouched> {
    let mut all: HashMap<ObjectKey, Vouched> = HashMap::new();
    for (rule, middleware) in table.middlewares() {
        let of_sign_on = middleware
            .sign_on
            .iter()
            .flat_map(|it| &it.response_headers);
        let set = middleware.snippet.iter().flat_map(|it| &it.request_headers);
        let of_snippet = set
            .filter(|(_, value)| value.identifies_client())
            .map(|(name, _)| name);
        let names = of_sign_on
            .chain(of_snippet)
            .map(HeaderName::as_str)
            .map(canonical);
        for name in names
            .filter(|name| !is_credential(name) && !is_set_by_gateway(name))
            .map(Cow::into_owned)
        {
            for target in rule.backends.iter().flat_map(|backend| &backend.target) {
                Arc::make_mut(all.entry(target.service.clone()).or_default()).insert(name.clone());
            }
        }
    }
    all
}
