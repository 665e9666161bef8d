//! What expressions give, on an object as the API server hands it over.

use keelson_cel::{Environment, Schema, Scope, Value};
use serde_json::{Value as Json, json};

fn object() -> Json {
    json!({
        "metadata": {"name": "web", "labels": {"app": "web", "app.kubernetes.io/part-of": "shop"}},
        "spec": {
            "replicas": 3,
            "weight": 0.5,
            "containers": [
                {"name": "nginx", "image": "registry.example/nginx:1.27", "ports": [80, 443]},
                {"name": "log", "image": "registry.example/log:2", "limit": "512Mi"},
            ],
        },
    })
}

/// The result as JSON, or what went wrong.
fn evaluate(expression: &str) -> Result<Json, String> {
    let environment = Environment::new().json("object", Schema::DYN);
    let program = environment
        .compile(expression)
        .map_err(|issues| issues.to_string())?;
    let object = object();
    let outcome = program.run(&Scope::new().with(Value::json(&object)));
    outcome
        .result
        .and_then(|value| value.to_json())
        .map_err(|error| error.to_string())
}

#[test]
fn expressions_give_what_upstream_gives() {
    let cases = [
        ("object.spec.replicas * 2 + 1", json!(7)),
        (
            "object.spec.containers.all(c, c.image.startsWith('registry.example/'))",
            json!(true),
        ),
        (
            "object.spec.containers.exists(c, c.name == 'none')",
            json!(false),
        ),
        (
            "object.spec.containers.exists_one(c, has(c.limit))",
            json!(true),
        ),
        (
            "object.spec.containers.filter(c, has(c.ports)).map(c, c.name)",
            json!(["nginx"]),
        ),
        (
            "object.spec.containers.map(c, has(c.ports), c.ports.size())",
            json!([2]),
        ),
        (
            "object.metadata.labels.transformMap(k, v, k.startsWith('app.'), v.upperAscii())",
            json!({"app.kubernetes.io/part-of": "SHOP"}),
        ),
        (
            "object.spec.containers.transformList(i, c, i + c.name.size())",
            json!([5, 4]),
        ),
        (
            "object.metadata.labels.exists(k, v, k == 'app' && v == 'web')",
            json!(true),
        ),
        ("object.?spec.?strategy.orValue('none')", json!("none")),
        ("object.spec.?replicas.optMap(r, r + 1).value()", json!(4)),
        ("object.metadata.labels[?'app'].hasValue()", json!(true)),
        (
            "object.spec.containers.sortBy(c, c.name)[0].name",
            json!("log"),
        ),
        (
            "quantity(object.spec.containers[1].limit).isGreaterThan(quantity('0.5Gi'))",
            json!(false),
        ),
        (
            "quantity('1500m').add(quantity('0.5')).asInteger()",
            json!(2),
        ),
        (
            "cidr('10.0.0.0/8').containsIP('10.1.2.3') && ip('::1').isLoopback()",
            json!(true),
        ),
        (
            "url('https://example.com:8443/a%20b?x=1&x=2').getQuery()",
            json!({"x": ["1", "2"]}),
        ),
        (
            "semver('1.2.3').isLessThan(semver('v1.10', true))",
            json!(true),
        ),
        (
            "format.dns1123Label().validate('web').hasValue()",
            json!(false),
        ),
        ("'a1b22'.findAll('[0-9]+')", json!(["1", "22"])),
        (r"'٣'.matches('^\\d$')", json!(false)),
        (r"'ä ٣é'.matches('^\\S \\D\\W$')", json!(true)),
        (
            "'%s has %d, %.2f'.format(['it', dyn(3), dyn(1234.5)])",
            json!("it has 3, 1,234.50"),
        ),
        (
            "sets.contains([1, 2, 3], [2]) && [3, 1, 2].sort() == [1, 2, 3]",
            json!(true),
        ),
        (
            "timestamp('2026-01-31T00:00:00+01:00').getDate('Europe/Berlin')",
            json!(31),
        ),
        (
            "string(duration('1h30m')) + string(timestamp('9999-12-31T23:59:59.5Z'))",
            json!("5400s9999-12-31T23:59:59.5Z"),
        ),
        ("object.spec.missing == 1 || true", json!(true)),
        ("[1, 2].exists(x, 1 / (x - 1) > 0)", json!(true)),
        ("dyn(1) == 1.0 && 1 < 1.5 && dyn('1') != 1", json!(true)),
        (
            "9223372036854775807 > 1u && -9223372036854775808 < 0",
            json!(true),
        ),
    ];
    for (expression, wanted) in cases {
        assert_eq!(evaluate(expression), Ok(wanted), "{expression}");
    }
}

#[test]
fn what_fails_says_why() {
    let cases = [
        ("object.spec.missing", "no such key: missing"),
        ("object.spec.containers[2]", "index out of bounds: 2"),
        ("object.spec.replicas / 0", "division by zero"),
        (
            "9223372036854775807 + object.spec.replicas",
            "integer overflow",
        ),
        ("object.spec.replicas + 'a'", "no such overload"),
        (
            "int(object.metadata.name)",
            "type conversion error from 'string' to 'int'",
        ),
        (
            "timestamp(object.metadata.name)",
            "type conversion error from 'string' to 'google.protobuf.Timestamp'",
        ),
        ("optional.none().value()", "optional.none() dereference"),
        ("[1, 2].slice(1, 5)", "cannot slice(1, 5), list is length 2"),
        ("'abc'.substring(4)", "index out of range: 4"),
    ];
    for (expression, wanted) in cases {
        assert_eq!(evaluate(expression), Err(wanted.to_owned()), "{expression}");
    }
}
