//! What people read when an expression does not compile: upstream's texts, to the column.

use keelson_cel::{Environment, Schema, Shape, Type};

const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

fn environment() -> Environment {
    let spec = Schema::object(
        "object.spec",
        [
            ("replicas".into(), Schema::new(Shape::Integer)),
            ("a-b".into(), Schema::string()),
        ],
    );
    Environment::new()
        .json("self", Schema::object("object", [("spec".into(), spec)]))
        .variable("any", Type::Dyn)
}

fn issues(expression: &str) -> String {
    environment()
        .compile(expression)
        .map(|_| String::new())
        .unwrap_or_else(|issues| issues.to_string())
}

#[test]
fn issues_read_as_upstreams_do() {
    let cases = [
        ("1 + + ", format!("ERROR: <input>:1:5: Syntax error: mismatched input '+' expecting {OPERAND}\n | 1 + + \n | ....^")),
        ("{", "ERROR: <input>:1:2: Syntax error: mismatched input '<EOF>' expecting {'[', '{', '}', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}\n | {\n | .^".to_owned()),
        ("{any}", "ERROR: <input>:1:5: Syntax error: mismatched input '}' expecting ':'\n | {any}\n | ....^".to_owned()),
        ("any any", "ERROR: <input>:1:5: Syntax error: extraneous input 'any' expecting <EOF>\n | any any\n | ....^".to_owned()),
        ("any | any", "ERROR: <input>:1:5: Syntax error: token recognition error at: '| '\n | any | any\n | ....^\nERROR: <input>:1:7: Syntax error: extraneous input 'any' expecting <EOF>\n | any | any\n | ......^".to_owned()),
        ("0xFFFFFFFFFFFFFFFFF", "ERROR: <input>:1:1: invalid int literal\n | 0xFFFFFFFFFFFFFFFFF\n | ^".to_owned()),
        ("for", "ERROR: <input>:1:1: reserved identifier: for\n | for\n | ^".to_owned()),
        ("has(any)", "ERROR: <input>:1:5: invalid argument to has() macro\n | has(any)\n | ....^".to_owned()),
        ("any.filter(a.b, true)", "ERROR: <input>:1:13: argument is not an identifier\n | any.filter(a.b, true)\n | ............^".to_owned()),
        ("self.spec.replica > 1", "ERROR: <input>:1:10: undefined field 'replica'\n | self.spec.replica > 1\n | .........^".to_owned()),
        ("self.spec.a__dash__b > 1", "ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(string, int)'\n | self.spec.a__dash__b > 1\n | .....................^".to_owned()),
        ("self.spec.replicas.startsWith('a')", "ERROR: <input>:1:30: found no matching overload for 'startsWith' applied to 'int.(string)'\n | self.spec.replicas.startsWith('a')\n | .............................^".to_owned()),
        ("math.abs(1)", "ERROR: <input>:1:1: undeclared reference to 'math' (in container '')\n | math.abs(1)\n | ^\nERROR: <input>:1:9: undeclared reference to 'abs' (in container '')\n | math.abs(1)\n | ........^".to_owned()),
        ("[1, 'a']", "ERROR: <input>:1:5: expected type 'int' but found 'string'\n | [1, 'a']\n | ....^".to_owned()),
        ("self.all(x, true)", "ERROR: <input>:1:1: expression of type 'object' cannot be range of a comprehension (must be list, map, or dynamic)\n | self.all(x, true)\n | ^".to_owned()),
        ("duration('1 day') > any", "ERROR: <input>:1:10: invalid duration argument\n | duration('1 day') > any\n | .........^".to_owned()),
        ("'x'.matches('(')", "ERROR: <input>:1:13: invalid matches argument\n | 'x'.matches('(')\n | ............^".to_owned()),
        ("'é' == é", "ERROR: <input>:1:8: Syntax error: token recognition error at: 'é'\n | 'é' == é\n | .．.....＾".to_owned()),
    ];
    for (expression, wanted) in cases {
        let found = issues(expression);
        assert!(
            found.starts_with(&wanted),
            "{expression}:\n{found}\nwanted\n{wanted}"
        );
    }
}

#[test]
fn what_is_too_large_is_refused() {
    let long = format!("'{}'", "a".repeat(100_000));
    assert!(
        issues(&long)
            .contains("expression code point size exceeds limit: size: 100002, limit 100000")
    );
    let deep = format!("{}1{}", "(".repeat(300), ")".repeat(300));
    assert!(issues(&deep).contains("expression recursion limit exceeded: 250"));
    assert!(issues(&["1"; 300].join("+")).contains("expression recursion limit exceeded: 250"));
    // Each of these copies all that stands before it.
    let doubling = format!("any{}", ".optMap(x, x)".repeat(40));
    assert!(issues(&doubling).contains("expression is too large once its macros are expanded"));
    assert_eq!(issues(&["true"; 5000].join("&&")), "");
}
