//! The history as `why` reads it: through the handler that serves the caller, and so with the same
//! rights and hidden values.

use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::Duration;

use apiserver_cluster::caller::Parameters;
use apiserver_history::{History, changes};
use keelson_objects::status::StatusError;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::View;
use crate::model::Time;
use crate::objects::{Ref, Resource};

const TIMEOUT: Duration = Duration::from_secs(5);
/// Longer values are compared by their hash.
const MAX_VALUE_LENGTH: usize = 2500;
const MAX_SHOWN_LENGTH: usize = 100;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Change {
    pub revision: i64,
    pub time: Time,
    pub action: String,
    pub kind: String,
    group: String,
    resource: String,
    pub namespace: String,
    pub name: String,
    pub user: String,
    pub manager: String,
    subresource: String,
    pub fields: Vec<Field>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Field {
    pub path: String,
    pub old: Text,
    pub new: Text,
    /// Both values are placeholders.
    pub hidden: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(from = "Box<RawValue>")]
pub enum Text {
    #[default]
    Absent,
    /// A short value, as JSON.
    Short(String),
    Long(u64),
}

impl From<Box<RawValue>> for Text {
    fn from(value: Box<RawValue>) -> Text {
        use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
        match value.get() {
            text if text.len() <= MAX_VALUE_LENGTH => Text::Short(text.to_owned()),
            text => Text::Long(BuildHasherDefault::<DefaultHasher>::default().hash_one(text)),
        }
    }
}

impl Text {
    pub fn string(&self) -> Option<String> {
        if let Text::Short(json) = self {
            serde_json::from_str(json).ok()
        } else {
            None
        }
    }
}

impl Change {
    /// Returns true if one of the cluster's own components has made the change.
    pub fn is_by_component(&self) -> bool {
        ["system:kube-", "system:node:", "system:apiserver"]
            .iter()
            .any(|prefix| self.user.starts_with(prefix))
    }

    /// Returns the changed fields, without the notes that a command of Keelson has left, such as
    /// the time of a backup.
    pub fn edits(&self) -> impl Iterator<Item = &Field> {
        let is_note = |field: &Field| {
            self.manager == "keelson" && field.is_below(&["metadata.annotations[keelson.dev/"])
        };
        self.fields.iter().filter(move |field| !is_note(field))
    }

    pub fn object(&self) -> Ref {
        Ref::new(&self.kind, &self.namespace, &self.name)
    }

    pub fn resource(&self) -> Resource<'_> {
        (&self.group, &self.resource)
    }

    pub fn author(&self) -> String {
        match (
            self.user.as_str(),
            self.manager.as_str(),
            self.subresource.as_str(),
        ) {
            ("system:kube-controller-manager", _, "scale") => {
                "a HorizontalPodAutoscaler".to_owned()
            }
            (user, "", _) => user.to_owned(),
            (user, manager, _) => format!("{user} (with {manager})"),
        }
    }
}

impl Field {
    pub fn is_below(&self, paths: &[&str]) -> bool {
        paths.iter().any(|path| self.path.starts_with(path))
    }
}

impl Display for Field {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = [&self.old, &self.new].map(|text| match text {
            Text::Absent => Some("nothing"),
            Text::Short(json) if json.len() <= MAX_SHOWN_LENGTH => Some(json.as_str()),
            _ => None,
        });
        match shown {
            [Some(old), Some(new)] if !self.hidden => {
                write!(formatter, "{} from {old} to {new}", self.path)
            }
            _ => self.path.fmt(formatter),
        }
    }
}

pub fn changes(
    view: &View,
    history: &Arc<History>,
    parameters: &[(&str, &str)],
) -> Result<Vec<Change>, StatusError> {
    #[derive(Deserialize)]
    struct Response {
        changes: Vec<Change>,
    }
    let (history, caller, parameters) = (
        history.clone(),
        view.caller.clone(),
        Parameters::of(parameters),
    );
    let found = view.wait(TIMEOUT, async move {
        changes::list(&history, &caller, &parameters).await
    })?;
    let response =
        serde_json::to_vec(&found).and_then(|json| serde_json::from_slice::<Response>(&json));
    Ok(response.map_err(StatusError::internal)?.changes)
}
