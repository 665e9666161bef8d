//! ServiceCIDR (networking.k8s.io/v1): ranges of addresses for Services.
//!
//! The server's own ranges are there as `kubernetes`. Others are used once their controller has
//! made them Ready.

use apiserver_registry::tables::cells;
use apiserver_registry::{Cell, Column, Context, Kind, Strategy, Subresource};
use apiserver_validation::fields::{Fields, FieldsMut};
use apiserver_validation::{Errors, Path, ips};
use ipnet::IpNet;
use keelson_objects::field::FieldError;
use serde_json::{Value, json};

pub fn kind() -> Kind {
    Kind::new("networking.k8s.io", "v1", "ServiceCIDR", "servicecidrs")
        .cluster_scoped()
        .with_generation()
        .columns(vec![
            cells::name_column(),
            Column::new(
                "CIDRs",
                "string",
                "The ranges, one of each address family at most.",
                Cell::Read(|range, _| {
                    range
                        .sub("spec")
                        .strings("cidrs")
                        .collect::<Vec<_>>()
                        .join(",")
                        .into()
                }),
            ),
            cells::age_column(),
        ])
        .subresource(Subresource::status())
        .strategy(RangeStrategy)
}

struct RangeStrategy;

impl Strategy for RangeStrategy {
    fn prepare_for_create(&self, context: &Context<'_>, range: &mut Value) {
        let own = Vec::from_iter(
            context
                .cluster
                .service_cidrs()
                .iter()
                .map(ToString::to_string),
        );
        let is_own = range.sub("metadata").text("name") == "kubernetes"
            && range
                .sub("spec")
                .strings("cidrs")
                .all(|range| own.iter().any(|own| own == range));
        let ready = json!([{
            "type": "Ready",
            "status": "True",
            "reason": "",
            "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": context.now,
        }]);
        range.put(
            "status",
            if is_own {
                json!({ "conditions": ready })
            } else {
                json!({})
            },
        );
    }

    fn validate(&self, _context: &Context<'_>, range: &Value) -> Vec<FieldError> {
        Errors::of(|errors| {
            validate_ranges(
                range.sub("spec"),
                &Path::root("spec").child("cidrs"),
                errors,
            )
        })
    }

    /// A second family may join the first one.
    fn validate_update(
        &self,
        _context: &Context<'_>,
        range: &Value,
        old: &Value,
    ) -> Vec<FieldError> {
        let mut errors = Errors::new();
        let spec = Path::root("spec");
        let path = spec.child("cidrs");
        let (now, before) = (
            range.sub("spec").items("cidrs"),
            old.sub("spec").items("cidrs"),
        );
        if now.len() == before.len() || (before.len(), now.len()) == (1, 2) {
            for (index, (now, before)) in now.iter().zip(before).enumerate() {
                errors.immutable(&path.index(index), now, before);
            }
        } else {
            errors.immutable(
                &path,
                range.sub("spec").sub("cidrs"),
                old.sub("spec").sub("cidrs"),
            );
        }
        errors.into_vec()
    }
}

fn validate_ranges(spec: &Value, path: &Path, errors: &mut Errors) {
    let ranges: Vec<&str> = spec.strings("cidrs").collect();
    match ranges.len() {
        0 => errors.required(path, "at least one CIDR required"),
        3.. => errors.invalid(path, spec.clone(), "may only hold up to 2 values"),
        _ => ranges
            .iter()
            .enumerate()
            .for_each(|(index, range)| ips::canonical_cidr(range, &path.index(index), errors)),
    }
    if let [Some(first), Some(second)] = ranges
        .iter()
        .map(|range| ips::parse_cidr(range))
        .collect::<Vec<_>>()[..]
        && matches!(
            (first, second),
            (IpNet::V4(_), IpNet::V4(_)) | (IpNet::V6(_), IpNet::V6(_))
        )
    {
        let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.invalid(path, spec.sub("cidrs").clone(), detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_one_of_each_family() {
        let table = [
            (json!(["10.96.0.0/16"]), ""),
            (json!(["10.96.0.0/16", "fd00::/108"]), ""),
            (json!([]), "at least one CIDR required"),
            (
                json!(["10.0.0.0/8", "fd00::/108", "fd01::/108"]),
                "may only hold up to 2 values",
            ),
            (
                json!(["10.0.0.0/16", "10.1.0.0/16"]),
                "may specify no more than one IP for each IP family",
            ),
            (
                json!(["10.0.0.1/16"]),
                "must not have bits set beyond the prefix length",
            ),
        ];
        for (ranges, expected) in table {
            let mut errors = Errors::new();
            validate_ranges(
                &json!({ "cidrs": ranges }),
                &Path::root("cidrs"),
                &mut errors,
            );
            let found: Vec<String> = errors.into_vec().iter().map(ToString::to_string).collect();
            assert!(
                found.join("; ").contains(expected) && found.is_empty() == expected.is_empty(),
                "{found:?}"
            );
        }
    }
}
