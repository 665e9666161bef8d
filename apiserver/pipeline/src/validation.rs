//! Validation of an object: the generic rules for metadata and those of its kind, gathered into one
//! Invalid error.

use apiserver_registry::{Context, Variant};
use apiserver_validation::Errors;
use keelson_objects::field::FieldError;
use keelson_objects::meta;
use keelson_objects::status::StatusError;
use serde_json::Value;

pub(super) fn of_new(context: &Context<'_>, object: &Value) -> Result<(), StatusError> {
    let kind = context.kind;
    let mut errors = Errors::new();
    apiserver_validation::meta::validate(
        object,
        kind.namespaced(),
        |name, prefix| kind.strategy.validate_name(name, prefix),
        &mut errors,
    );
    if kind.form.is_none() {
        apiserver_validation::meta::finalizer_names(object, &mut errors);
    }
    let mut errors = errors.into_vec();
    errors.extend(kind.strategy.validate(context, object));
    refuse(context, object, errors)
}

pub(super) fn of_update(
    context: &Context<'_>,
    object: &Value,
    old: &Value,
) -> Result<(), StatusError> {
    let mut errors = metadata(context, object, old);
    errors.extend(
        context
            .kind
            .strategy
            .validate_whole_update(context, object, old),
    );
    refuse(context, object, errors)
}

pub(super) fn of_status(
    context: &Context<'_>,
    object: &Value,
    old: &Value,
) -> Result<(), StatusError> {
    let mut errors = metadata(context, object, old);
    errors.extend(
        context
            .kind
            .strategy
            .validate_status_update(context, object, old),
    );
    refuse(context, object, errors)
}

pub(super) fn of_variant(
    context: &Context<'_>,
    variant: &dyn Variant,
    object: &Value,
    old: &Value,
) -> Result<(), StatusError> {
    let mut errors = metadata(context, object, old);
    errors.extend(variant.validate(context, object, old));
    refuse(context, object, errors)
}

fn metadata(context: &Context<'_>, object: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::new();
    apiserver_validation::meta::validate_update(object, old, &mut errors);
    if context.kind.form.is_none() {
        apiserver_validation::meta::finalizer_names(object, &mut errors);
    }
    errors.into_vec()
}

pub(super) fn refuse(
    context: &Context<'_>,
    object: &Value,
    errors: Vec<FieldError>,
) -> Result<(), StatusError> {
    if errors.is_empty() {
        return Ok(());
    }
    let name = match meta::name(object) {
        "" => meta::generate_name(object),
        name => name,
    };
    Err(StatusError::invalid(
        &context.kind.group,
        &context.kind.kind,
        name,
        &errors,
    ))
}
