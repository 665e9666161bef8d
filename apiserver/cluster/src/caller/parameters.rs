//! The query of a request below `/keelson/v1/`.

use std::sync::Arc;

use apiserver_cache::Entry;
use apiserver_registry::Kind;
use keelson_objects::status::StatusError;

use super::Caller;

pub struct Parameters(Vec<(String, String)>);

impl Parameters {
    pub fn parse(query: &str) -> Parameters {
        Parameters(
            url::form_urlencoded::parse(query.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    pub fn of(pairs: &[(&str, &str)]) -> Parameters {
        Parameters(
            pairs
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
        )
    }

    /// Empty if it is not given.
    pub fn get(&self, name: &str) -> &str {
        self.0
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }

    /// The object that `group`, `resource`, `namespace` and `name` name, if the caller may get it.
    pub async fn object(&self, caller: &Caller) -> Result<(Arc<Kind>, Arc<Entry>), StatusError> {
        let kind = caller.kind(self.get("group"), self.get("resource"))?;
        let entry = caller
            .get(&kind, self.get("namespace"), self.get("name"))
            .await?;
        Ok((kind, entry))
    }
}
