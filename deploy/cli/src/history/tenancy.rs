//! A namespace's name may have passed to another team since an object was in it. Nothing is written
//! back there unasked.

use std::collections::HashMap;

use keelson_objects::meta;
use keelson_remote::Remote;
use keelson_terminal::{Error, Result};
use keelson_volumes::storage::kept::UNDELETED_FROM;
use reqwest::StatusCode;
use serde_json::Value;

#[derive(clap::Args)]
#[group(id = "tenancy")]
pub struct Options {
    /// Write also into a namespace that was created anew under the same name, and may be another
    /// team's
    #[arg(long)]
    into_new_namespace: bool,
}

/// Compares the namespaces of one moment with those of the present.
pub struct Tenancy<'a> {
    remote: &'a Remote,
    options: &'a Options,
    /// A revision or a time.
    moment: String,
    /// When the object that is asked for was created. The API's times compare as text.
    created: String,
    is_same: HashMap<String, bool>,
}

impl<'a> Tenancy<'a> {
    pub fn new(
        remote: &'a Remote,
        options: &'a Options,
        object: &Value,
        moment: String,
    ) -> Tenancy<'a> {
        let created = meta::creation_timestamp(object).to_owned();
        Tenancy {
            remote,
            options,
            moment,
            created,
            is_same: HashMap::new(),
        }
    }

    /// Whether what was in the namespace may be written into the present one of that name.
    pub async fn allows(&mut self, namespace: &str) -> Result<bool> {
        if namespace.is_empty() || self.options.into_new_namespace {
            return Ok(true);
        }
        if !self.is_same.contains_key(namespace) {
            self.is_same
                .insert(namespace.to_owned(), self.compare(namespace).await?);
        }
        Ok(self.is_same[namespace])
    }

    pub async fn require(&mut self, namespace: &str) -> Result<()> {
        if self.allows(namespace).await? {
            return Ok(());
        }
        Err(Error::new(reason(namespace))
            .hint("if it is the same team's, run the command again with --into-new-namespace"))
    }

    async fn compare(&self, namespace: &str) -> Result<bool> {
        let path = format!("/api/v1/namespaces/{namespace}");
        let present = match self.get(&path).await? {
            Ok(present) => present,
            // Without a namespace the write fails by itself. Who may not read it has rights within
            // it only, and those do not reach the history of an earlier one.
            Err((StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _)) => return Ok(true),
            Err((_, error)) => return Err(error),
        };
        match self
            .get(&format!("/keelson/v1/at/{}{path}", self.moment))
            .await?
        {
            Ok(earlier) => Ok(continues(&present, &earlier)),
            Err((StatusCode::NOT_FOUND, _)) => Ok(false),
            // An object that was there when the history began has a revision from before that.
            // These times are whole seconds.
            Err((StatusCode::GONE, _)) => {
                Ok(meta::creation_timestamp(&present) <= self.created.as_str())
            }
            Err((_, error)) => Err(error),
        }
    }

    async fn get(&self, path: &str) -> Result<Result<Value, (StatusCode, Error)>> {
        let response = self
            .remote
            .send(reqwest::Method::GET, path, Default::default(), Vec::new())
            .await?;
        Ok(keelson_remote::with_status(path, response).await)
    }
}

pub fn reason(namespace: &str) -> String {
    format!("the namespace {namespace} was created anew since then, and may be another team's")
}

fn continues(present: &Value, earlier: &Value) -> bool {
    meta::uid(present) == meta::uid(earlier)
        || meta::annotation(present, UNDELETED_FROM) == Some(meta::uid(earlier))
}
