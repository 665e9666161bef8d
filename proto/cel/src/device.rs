//! Selectors of devices in dynamic resource allocation (`k8s.io/dynamic-resource-allocation/cel`).
//! The API server compiles them to validate them, and the scheduler runs them.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use crate::value::{quantity::Quantity, semver::Semver};
use crate::{Entries, Environment, Error, Map, Program, Schema, Scope, Shape, Type, Value};

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let by_domain = || Schema::map(Schema::map(Schema::DYN));
    let fields = [
        ("driver".into(), Schema::string()),
        ("allowMultipleAllocations".into(), Schema::new(Shape::Bool)),
        ("attributes".into(), by_domain()),
        ("capacity".into(), by_domain()),
    ];
    Environment::new()
        .variable(
            "device",
            Schema::object("kubernetes.DRADevice", fields).value_type(),
        )
        .with_bind()
});

/// The value of one attribute.
#[derive(Clone, Copy, Debug)]
pub enum Attribute<'a> {
    Bool(bool),
    Int(i64),
    String(&'a str),
    /// A version in the format of semver.org.
    Version(&'a str),
}

/// A device as selectors see it.
#[derive(Clone, Debug)]
pub struct Device(Value<'static>);

impl Device {
    /// A name without a domain is in the driver's. Capacities are the texts of quantities.
    ///
    /// # Errors
    /// A version or a quantity cannot be read.
    pub fn new<'a>(
        driver: &str,
        allows_multiple_allocations: bool,
        attributes: impl Iterator<Item = (&'a str, Attribute<'a>)>,
        capacities: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Result<Device, Error> {
        let attributes = attributes.map(|(name, attribute)| {
            let unreadable =
                |why| Error::new(format!("attribute {name}: parse semantic version: {why}"));
            let value = match attribute {
                Attribute::Bool(value) => Value::Bool(value),
                Attribute::Int(value) => Value::Int(value),
                Attribute::String(text) => Value::text(text),
                Attribute::Version(text) => {
                    Value::Semver(Arc::new(Semver::parse(text).map_err(unreadable)?))
                }
            };
            Ok((name, value))
        });
        let capacities =
            capacities.map(|(name, text)| Ok((name, Value::Quantity(Quantity::parse(text)?))));
        let mut fields = Entries::default();
        fields.insert(Value::text("driver"), Value::text(driver))?;
        fields.insert(
            Value::text("allowMultipleAllocations"),
            Value::Bool(allows_multiple_allocations),
        )?;
        fields.insert(Value::text("attributes"), by_domain(driver, attributes)?)?;
        fields.insert(Value::text("capacity"), by_domain(driver, capacities)?)?;
        Ok(Device(map(fields)))
    }
}

fn by_domain<'a>(
    driver: &str,
    values: impl Iterator<Item = Result<(&'a str, Value<'static>), Error>>,
) -> Result<Value<'static>, Error> {
    let mut domains: BTreeMap<&str, Entries<'static>> = BTreeMap::new();
    for entry in values {
        let (name, value) = entry?;
        let (domain, name) = name.split_once('/').unwrap_or((driver, name));
        domains
            .entry(domain)
            .or_default()
            .insert(Value::text(name), value)?;
    }
    let mut all = Entries::of_maps();
    for (domain, entries) in domains {
        all.insert(Value::text(domain), map(entries))?;
    }
    Ok(map(all))
}

fn map(entries: Entries<'static>) -> Value<'static> {
    Value::Map(Map::Made(Arc::new(entries)))
}

#[derive(Debug)]
pub struct Selector(Program);

impl Selector {
    /// # Errors
    /// What is wrong with the expression, as upstream's validation says it.
    pub fn compile(expression: &str) -> Result<Selector, String> {
        let program = ENVIRONMENT
            .compile(expression)
            .map_err(|issues| format!("compilation failed: {issues}"))?;
        match program.result() {
            Type::Bool | Type::Dyn => Ok(Selector(program)),
            other => Err(format!(
                "must evaluate to bool or the unknown type, not {other}"
            )),
        }
    }

    /// Whether it selects the device, and what the run has cost.
    pub fn matches(&self, device: &Device) -> (Result<bool, Error>, u64) {
        let scope = Scope::new().with(device.0.clone());
        let outcome = self.0.run(&scope);
        let selected = outcome.result.and_then(|value| match value {
            Value::Bool(selected) => Ok(selected),
            other => Err(Error::new(format!(
                "CEL result of type {} could not be converted to bool",
                other.type_of()
            ))),
        });
        (selected, outcome.cost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(expression: &str) -> Result<bool, String> {
        let attributes = [
            ("model", Attribute::String("a100")),
            ("driverVersion", Attribute::Version("1.2.3")),
            ("other.io/cores", Attribute::Int(8)),
        ];
        let device = Device::new(
            "gpu.io",
            false,
            attributes.into_iter(),
            [("memory", "40Gi")].into_iter(),
        );
        Selector::compile(expression)?
            .matches(&device.expect("a device"))
            .0
            .map_err(|error| error.to_string())
    }

    #[test]
    fn selectors_see_what_upstreams_do() {
        for expression in [
            "device.driver == 'gpu.io' && !device.allowMultipleAllocations",
            "device.attributes['gpu.io'].model == 'a100' && device.attributes['other.io'].cores > 4",
            "device.attributes['gpu.io'].driverVersion.isGreaterThan(semver('1.0.0'))",
            "device.capacity['gpu.io'].memory.compareTo(quantity('40Gi')) >= 0",
            "cel.bind(gpu, device.attributes['gpu.io'], has(gpu.model) && gpu.model.startsWith('a'))",
            "!has(device.attributes['unknown.io'].model) && device.capacity['unknown.io'].size() == 0",
            "'gpu.io' in device.attributes && !('unknown.io' in device.attributes)",
            "device.attributes['unknown.io'].?cores.orValue(1) == 1",
        ] {
            assert_eq!(run(expression), Ok(true), "{expression}");
        }
    }

    #[test]
    fn mistakes_are_errors() {
        for (expression, expected) in [
            ("device.drivr == ''", "undefined field 'drivr'"),
            ("device.driver", "must evaluate to bool"),
            (
                "cel.bind(1, 2, true)",
                "variable names must be simple identifiers",
            ),
            ("device.attributes['gpu.io'].size == 1", "no such key: size"),
            (
                "device.attributes['gpu.io'].model",
                "could not be converted to bool",
            ),
        ] {
            assert!(
                run(expression).is_err_and(|error| error.contains(expected)),
                "{expression}: {:?}",
                run(expression)
            );
        }
        assert!(Environment::new().compile("cel.bind(a, true, a)").is_err());
    }
}
