//! Costs are counted as upstream counts them: a rule that is accepted there is accepted here, and
//! runs as long.

use keelson_cel::{Environment, Error, PER_CALL_LIMIT, Range, Schema, Scope, Shape, Value};

fn environment() -> Environment {
    let name = Schema {
        most: 40,
        ..Schema::string()
    };
    let names = Schema {
        most: 10,
        ..Schema::list(name.clone())
    };
    let fields = [
        ("name".into(), name),
        ("names".into(), names),
        ("count".into(), Schema::new(Shape::Integer)),
    ];
    Environment::new()
        .json("self", Schema::object("object", fields))
        .json("any", Schema::DYN)
}

#[test]
fn estimates_and_runs_cost_what_they_cost_upstream() {
    let object = serde_json::json!({"name": "0123456789", "names": ["a", "b", "c"], "count": 5});
    let cases = [
        ("self.count == 5", (2, 2), 3),
        ("has(self.name)", (1, 1), 1),
        ("self.name == 'abc'", (3, 3), 3),
        ("self.name.contains('a')", (2, 6), 3),
        ("self.names.all(n, n != 'x')", (3, 53), 18),
        ("self.names.map(n, n + 'x').size()", (14, 194), 46),
        ("self.count > 3 ? self.name : 'x'", (3, 5), 4),
        ("self.name in ['a', 'b']", (14, 14), 2),
        ("self.names[self.count - 3] == 'c'", (7, 7), 7),
        ("self.names.isSorted()", (2, 52), 2),
    ];
    let mut found = Vec::new();
    for (expression, ..) in cases {
        let program = environment()
            .compile(expression)
            .unwrap_or_else(|issues| panic!("{issues}"));
        let outcome = program.run(&Scope::new().with(Value::json(&object)).with(Value::Null));
        let Range { min, max } = program.estimate();
        found.push((expression, (min, max), outcome.cost));
    }
    assert_eq!(found, cases);
}

#[test]
fn types_and_items_of_computed_lists_are_not_of_unknown_size() {
    let cases = [
        ("type(self.count) == int", 4),
        ("type(self.name) == google.protobuf.Duration", 4),
        (
            "(has(self.names) ? self.names : []).exists(n, n.contains('/'))",
            100,
        ),
    ];
    for (expression, most) in cases {
        let program = environment()
            .compile(expression)
            .unwrap_or_else(|issues| panic!("{issues}"));
        assert!(
            program.estimate().max <= most,
            "{expression}: {:?}",
            program.estimate()
        );
    }
}

#[test]
fn what_costs_too_much_is_stopped_and_nothing_absorbs_it() {
    let list = serde_json::json!(vec![1; 2000]);
    for expression in [
        "any.all(x, any.all(y, x == y)) || true",
        "any.exists(x, any.map(y, [x, y]).size() == 0)",
        "lists.range(100000).distinct().size() > 0",
        "any.map(x, any).flatten().map(y, any).size() > 0",
    ] {
        let program = environment()
            .compile(expression)
            .unwrap_or_else(|issues| panic!("{issues}"));
        let outcome = program.run(&Scope::new().with(Value::Null).with(Value::json(&list)));
        assert!(
            matches!(outcome.result, Err(Error::CostLimit)),
            "{expression}: {:?}",
            outcome.result.is_ok()
        );
        assert!(outcome.cost > PER_CALL_LIMIT);
    }
}
