//! Macros: calls that stand for loops and tests, expanded while the tree is built. What they make
//! is what cel-go makes, node by node, because costs are counted on it.

use super::Parser;
use super::maker::Maker;
use crate::syntax::tree::{
    ACCUMULATOR, Comprehension, Expression, Kind, Literal, Name, Select, operator,
};

/// `__result__` was the accumulator's name once, and is refused as a variable still.
const FORMER_ACCUMULATOR: &str = "__result__";
const UNUSED: &str = "#unused";

type Unchanged = (Option<Expression>, Vec<Expression>);

/// What the call stands for; the call's parts as they were, where it is no macro.
pub(crate) fn expand(
    parser: &mut Parser<'_>,
    offset: u32,
    function: &str,
    target: Option<Expression>,
    arguments: Vec<Expression>,
) -> Result<Expression, Unchanged> {
    let count = arguments.len();
    let depth = 1 + target
        .iter()
        .chain(&arguments)
        .map(|part| part.depth)
        .max()
        .unwrap_or_default();
    let mut make = Maker {
        parser,
        offset,
        depth,
    };
    let Some(target) = target else {
        if (function, count) != ("has", 1) {
            return Err((None, arguments));
        }
        return Ok(make.has(arguments));
    };
    let mut arguments = arguments.into_iter();
    let mut next = || arguments.next().expect("the count was looked at");
    Ok(match (function, count) {
        ("all" | "exists" | "exists_one" | "existsOne", 2) => {
            let (variable, predicate) = (next(), next());
            make.over(Verb::Quantify, target, [Some(variable), None], |make| {
                make.quantifier(function, predicate)
            })
        }
        ("all" | "exists" | "exists_one" | "existsOne", 3) => {
            let (first, second, predicate) = (next(), next(), next());
            make.over(
                Verb::Quantify,
                target,
                [Some(first), Some(second)],
                |make| make.quantifier(function, predicate),
            )
        }
        ("filter", 2) => {
            let (variable, predicate) = (next(), next());
            let element = variable.clone();
            make.over(Verb::Gather, target, [Some(variable), None], |make| {
                make.gather(Some(predicate), element)
            })
        }
        ("map", 2 | 3) => {
            let variable = next();
            let filter = (count == 3).then(&mut next);
            let transform = next();
            make.over(Verb::Gather, target, [Some(variable), None], |make| {
                make.gather(filter, transform)
            })
        }
        ("transformList", 3 | 4) => {
            let (first, second) = (next(), next());
            let filter = (count == 4).then(&mut next);
            let transform = next();
            make.over(
                Verb::Quantify,
                target,
                [Some(first), Some(second)],
                |make| make.gather(filter, transform),
            )
        }
        ("transformMap" | "transformMapEntry", 3 | 4) => {
            let (first, second) = (next(), next());
            let filter = (count == 4).then(&mut next);
            let transform = next();
            let key = (function == "transformMap").then(|| first.clone());
            make.over(
                Verb::Quantify,
                target,
                [Some(first), Some(second)],
                |make| make.insert(filter, key, transform),
            )
        }
        ("optMap" | "optFlatMap", 2) => {
            let (variable, transform) = (next(), next());
            make.optional(function, target, &variable, transform)
        }
        ("bind", 3)
            if make.parser.has_bind
                && matches!(&target.kind, Kind::Ident(name) if &**name == "cel") =>
        {
            let (variable, value, result) = (next(), next(), next());
            match variable.kind {
                Kind::Ident(name) => make.bind(name, value, result),
                _ => make.broken(
                    variable.id,
                    "cel.bind() variable names must be simple identifiers",
                ),
            }
        }
        ("sortBy", 2) => {
            let (variable, key) = (next(), next());
            make.sort_by(target, variable, key)
        }
        _ => return Err((Some(target), arguments.collect())),
    })
}

/// Macros of different age name their first argument differently when it is no name.
#[derive(Clone, Copy)]
enum Verb {
    Quantify,
    Gather,
}

/// What a loop does: where its accumulator starts, while what it goes on, what a step makes, and
/// what comes out.
struct Loop {
    start: Expression,
    condition: Expression,
    step: Expression,
    result: Expression,
}

impl Maker<'_, '_> {
    fn has(&mut self, mut arguments: Vec<Expression>) -> Expression {
        let argument = arguments.remove(0);
        match argument.kind {
            Kind::Select(select) => self.node(Kind::Select(Box::new(Select {
                test: true,
                ..*select
            }))),
            _ => self.broken(argument.id, "invalid argument to has() macro"),
        }
    }

    /// A loop over `range`, if its variables are names.
    fn over(
        &mut self,
        verb: Verb,
        range: Expression,
        variables: [Option<Expression>; 2],
        body: impl FnOnce(&mut Self) -> Loop,
    ) -> Expression {
        let mut names: Vec<Name> = Vec::new();
        for variable in variables.into_iter().flatten() {
            let Kind::Ident(name) = variable.kind else {
                let message = match verb {
                    Verb::Quantify => "argument must be a simple name",
                    Verb::Gather => "argument is not an identifier",
                };
                return self.broken(variable.id, message);
            };
            if names.contains(&name) {
                return self.broken(variable.id, &format!("duplicate variable name: {name}"));
            }
            if &*name == FORMER_ACCUMULATOR {
                return self.broken(
                    variable.id,
                    "iteration variable overwrites accumulator variable",
                );
            }
            names.push(name);
        }
        let Loop {
            start,
            condition,
            step,
            result,
        } = body(self);
        let mut names = names.into_iter();
        self.node(Kind::Comprehension(Box::new(Comprehension {
            variable: names.next().expect("a loop has a variable"),
            second: names.next(),
            range,
            accumulator: ACCUMULATOR.into(),
            start,
            condition,
            step,
            result,
        })))
    }

    fn quantifier(&mut self, function: &str, predicate: Expression) -> Loop {
        let accumulator = self.accumulator();
        match function {
            "all" => Loop {
                start: self.literal(Literal::Bool(true)),
                condition: self.call(operator::NOT_STRICTLY_FALSE, vec![accumulator]),
                step: {
                    let so_far = self.accumulator();
                    self.call(operator::AND, vec![so_far, predicate])
                },
                result: self.accumulator(),
            },
            "exists" => Loop {
                start: self.literal(Literal::Bool(false)),
                condition: {
                    let not = self.call(operator::NOT, vec![accumulator]);
                    self.call(operator::NOT_STRICTLY_FALSE, vec![not])
                },
                step: {
                    let so_far = self.accumulator();
                    self.call(operator::OR, vec![so_far, predicate])
                },
                result: self.accumulator(),
            },
            _ => {
                let one = self.literal(Literal::Int(1));
                let more = self.call(operator::ADD, vec![accumulator, one]);
                Loop {
                    start: self.literal(Literal::Int(0)),
                    condition: self.literal(Literal::Bool(true)),
                    step: self.where_true(Some(predicate), more),
                    result: {
                        let (found, one) = (self.accumulator(), self.literal(Literal::Int(1)));
                        self.call(operator::EQUALS, vec![found, one])
                    },
                }
            }
        }
    }

    /// `step` where the filter holds, else the accumulator as it is.
    fn where_true(&mut self, filter: Option<Expression>, step: Expression) -> Expression {
        let Some(filter) = filter else { return step };
        let unchanged = self.accumulator();
        self.call(operator::CONDITIONAL, vec![filter, step, unchanged])
    }

    fn gather(&mut self, filter: Option<Expression>, element: Expression) -> Loop {
        let start = self.list(Vec::new());
        let (so_far, element) = (self.accumulator(), self.list(vec![element]));
        let step = self.call(operator::ADD, vec![so_far, element]);
        self.collecting(start, filter, step)
    }

    fn insert(
        &mut self,
        filter: Option<Expression>,
        key: Option<Expression>,
        value: Expression,
    ) -> Loop {
        let start = self.node(Kind::Map(Vec::new()));
        let mut arguments = vec![self.accumulator()];
        arguments.extend(key);
        arguments.push(value);
        let step = self.call(operator::MAP_INSERT, arguments);
        self.collecting(start, filter, step)
    }

    fn collecting(
        &mut self,
        start: Expression,
        filter: Option<Expression>,
        step: Expression,
    ) -> Loop {
        Loop {
            start,
            condition: self.literal(Literal::Bool(true)),
            step: self.where_true(filter, step),
            result: self.accumulator(),
        }
    }

    /// `value` under a name within `result`: a loop that never runs, whose accumulator is the name.
    fn bind(&mut self, name: Name, value: Expression, result: Expression) -> Expression {
        let (range, condition) = (self.list(Vec::new()), self.literal(Literal::Bool(false)));
        let step = self.ident(&name);
        self.node(Kind::Comprehension(Box::new(Comprehension {
            variable: UNUSED.into(),
            second: None,
            range,
            accumulator: name,
            start: value,
            condition,
            step,
            result,
        })))
    }

    fn optional(
        &mut self,
        function: &str,
        target: Expression,
        variable: &Expression,
        transform: Expression,
    ) -> Expression {
        let Kind::Ident(name) = &variable.kind else {
            return self.broken(
                variable.id,
                &format!("{function}() variable name must be a simple identifier"),
            );
        };
        let copied = self.copy(&target);
        let value = self.member("value", copied, Vec::new());
        let mut mapped = self.bind(name.clone(), value, transform);
        if function == "optMap" {
            mapped = self.call("optional.of", vec![mapped]);
        }
        let (some, none) = (
            self.member("hasValue", target, Vec::new()),
            self.call("optional.none", Vec::new()),
        );
        self.call(operator::CONDITIONAL, vec![some, mapped, none])
    }

    fn sort_by(&mut self, target: Expression, variable: Expression, key: Expression) -> Expression {
        const INPUT: &str = "@__sortBy_input__";
        if matches!(
            target.kind,
            Kind::Literal(_) | Kind::Map(_) | Kind::Struct(..) | Kind::Broken
        ) {
            let message = "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
            return self.broken(target.id, message);
        }
        let range = self.ident(INPUT);
        let keys = self.over(Verb::Gather, range, [Some(variable), None], |make| {
            make.gather(None, key)
        });
        let input = self.ident(INPUT);
        let sorted = self.member("@sortByAssociatedKeys", input, vec![keys]);
        self.bind(INPUT.into(), target, sorted)
    }
}
