//! Each manager owns fields under the names of the version that it spoke.

use keelson_objects::status::StatusError;
use serde_json::Value;

use super::SchemaNode;

/// The versions of a kind, as the writer of one of them sees them.
pub trait Versions: Sync {
    /// The writer's schema.
    fn own(&self) -> SchemaNode<'_>;

    /// The schema of a version whose fields may have other names than the writer's.
    fn other(&self, api_version: &str) -> Option<SchemaNode<'_>>;

    /// States or parts of one object in another version, as many and in their order. No defaults
    /// are filled in.
    fn convert(
        &self,
        objects: Vec<Value>,
        from: &str,
        to: &str,
    ) -> impl Future<Output = Result<Vec<Value>, StatusError>> + Send;
}

pub(super) async fn converted<const N: usize>(
    versions: &impl Versions,
    objects: [Value; N],
    from: &str,
    to: &str,
) -> Result<[Value; N], StatusError> {
    if from == to {
        return Ok(objects);
    }
    // Boxed, so that writes that need no conversion do not carry its state around.
    let converted = Box::pin(versions.convert(objects.into(), from, to)).await?;
    converted
        .try_into()
        .map_err(|_| StatusError::internal("a conversion lost objects"))
}
