//! No expression, however odd, makes the compiler or a program panic or run on.

use keelson_cel::{Environment, PER_CALL_LIMIT, Schema, Scope, Value};
use proptest::prelude::*;

const PIECES: [&str; 64] = [
    "object",
    "x",
    "y",
    ".",
    ",",
    "(",
    ")",
    "[",
    "]",
    "{",
    "}",
    "?",
    ":",
    "+",
    "-",
    "*",
    "/",
    "%",
    "!",
    "==",
    "!=",
    "<",
    ">=",
    "&&",
    "||",
    " in ",
    "1",
    "0x1f",
    "2u",
    "1.5e3",
    "'a'",
    "b'\\x00'",
    "r'\\d+'",
    "\"\"\"é\n\"\"\"",
    "true",
    "null",
    ".all(x, ",
    ".map(x, ",
    ".filter(y, ",
    ".exists(x, y, ",
    ".transformMap(x, y, ",
    ".optMap(x, ",
    "has(",
    "size(",
    "int(",
    "string(",
    "dyn(",
    "type(",
    "duration('1h')",
    "timestamp(0)",
    ".?a",
    "[?0]",
    ".a",
    ".size()",
    ".b",
    "`a-b`",
    ".matches(",
    ".format([",
    ".join()",
    ".sortBy(x, ",
    "Object{",
    "quantity(",
    "\\",
    "//",
];

/// Expressions that are well formed and mostly have good types.
fn expression() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        Just("object".to_owned()),
        Just("object.list".to_owned()),
        Just("object.map".to_owned()),
        Just("object.text".to_owned()),
        Just("'%s-%d'".to_owned()),
        any::<i64>().prop_map(|number| number.to_string()),
        any::<f64>().prop_map(|number| format!("double('{number}')")),
        "[a-zé%.0-9:/ ]{0,12}".prop_map(|text| format!("dyn('{text}')")),
        Just("dyn([1, 2, 3])".to_owned()),
    ];
    leaf.prop_recursive(5, 40, 3, |inner| {
        const ONE: [&str; 40] = [
            "!({})",
            "-({})",
            "size({})",
            "string({})",
            "int({})",
            "uint({})",
            "double({})",
            "bytes({})",
            "bool({})",
            "duration({})",
            "timestamp({})",
            "type({})",
            "quantity({})",
            "ip({})",
            "cidr({})",
            "url({})",
            "semver({}, true)",
            "({}).sum()",
            "({}).max()",
            "({}).isSorted()",
            "({}).sort()",
            "({}).distinct()",
            "({}).reverse()",
            "({}).flatten()",
            "({}).join(',')",
            "({}).first()",
            "({}).getFullYear('Europe/Berlin')",
            "({}).getMonth()",
            "({}).trim()",
            "({}).lowerAscii()",
            "strings.quote({})",
            "optional.ofNonZeroValue({})",
            "({}).getQuery()",
            "({}).masked()",
            "({}).asInteger()",
            "({}).?a",
            "({}).a",
            "({}).getHostname()",
            "lists.range({})",
            "format.qualifiedName().validate({})",
        ];
        const TWO: [&str; 28] = [
            "({}) + ({})",
            "({}) - ({})",
            "({}) * ({})",
            "({}) / ({})",
            "({}) % ({})",
            "({}) == ({})",
            "({}) < ({})",
            "({}) && ({})",
            "({}) || ({})",
            "({}) in ({})",
            "({})[{}]",
            "({})[?{}]",
            "({}).map(x, {})",
            "({}).all(x, {})",
            "({}).filter(x, {})",
            "({}).exists(k, v, {})",
            "({}).transformList(k, v, {})",
            "({}).sortBy(x, {})",
            "({}).matches({})",
            "({}).contains({})",
            "({}).split({})",
            "({}).charAt({})",
            "({}).lastIndexOf({})",
            "({}).substring({})",
            "({}).format([{}, 1])",
            "({}).replace({}, 'é')",
            "({}).findAll({})",
            "({}).or({})",
        ];
        let filled = |template: &str, parts: &[String]| {
            parts.iter().fold(template.to_owned(), |text, part| {
                text.replacen("{}", part, 1)
            })
        };
        prop_oneof![
            (0..ONE.len(), inner.clone()).prop_map(move |(at, one)| filled(ONE[at], &[one])),
            (0..TWO.len(), inner.clone(), inner.clone())
                .prop_map(move |(at, one, two)| filled(TWO[at], &[one, two])),
            (inner.clone(), inner.clone(), inner)
                .prop_map(|(one, two, three)| format!("({one}) ? ({two}) : ({three})")),
        ]
    })
}

fn run(expression: &str) {
    let object = serde_json::json!({"a": 1, "list": [1, 2.5, "three", null], "map": {"a": [true]}, "text": "a,b%é 2026"});
    let environment = Environment::new()
        .json("object", Schema::DYN)
        .with_patches();
    if let Ok(program) = environment.compile(expression) {
        let outcome = program.run(&Scope::new().with(Value::json(&object)));
        assert!(outcome.result.is_err() || outcome.cost <= PER_CALL_LIMIT);
        if let Ok(value) = outcome.result {
            let _ = (value.to_string(), value.to_json(), value == value.clone());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn any_text_is_parsed_or_rejected(text in "\\PC{0,40}") {
        run(&text);
    }

    #[test]
    fn any_row_of_tokens_is_parsed_or_rejected(pieces in prop::collection::vec(0..PIECES.len(), 0..30)) {
        run(&pieces.into_iter().map(|at| PIECES[at]).collect::<String>());
    }

    #[test]
    fn any_expression_gives_a_value_or_an_error(expression in expression()) {
        run(&expression);
    }
}

#[test]
fn the_deepest_expressions_fit_the_smallest_stack() {
    let nested = |start: &str, end: &str, times: usize| {
        format!("{}object{}", start.repeat(times), end.repeat(times))
    };
    let deepest = [
        nested("[1].map(x, ", ")", 240),
        nested("[1].all(x, true || ", ")", 240),
        nested("[", "]", 240),
        nested("{'a': ", "}", 240),
        nested("(true ? ", " : null)", 120),
        nested("size(", ")", 240),
        format!("object{}", ".a".repeat(240)),
        format!("object{}", ".sortBy(x, x)".repeat(240)),
        format!("1{}", "+1".repeat(240)),
    ];
    // A thread of the API server has two megabytes. Without optimization, frames are several times
    // as large.
    let stack = if cfg!(debug_assertions) {
        12 << 20
    } else {
        2 << 20
    };
    let thread = std::thread::Builder::new()
        .stack_size(stack)
        .spawn(move || deepest.iter().for_each(|it| run(it)));
    thread
        .expect("a thread starts")
        .join()
        .expect("no expression is too deep");
}
