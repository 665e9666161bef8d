//! Operators by their rank, and what may follow an operand.

use super::super::token::Token;
use super::super::tree::{Call, Expression, Kind, Literal, Name, Select, operator};
use super::primary::ARGUMENT;
use super::{MAX_RECURSION, Parsed, Parser, Rule, Stop, macros};

const RELATIONS: [(&str, &str); 7] = [
    ("<", "_<_"),
    ("<=", "_<=_"),
    (">=", "_>=_"),
    (">", "_>_"),
    ("==", operator::EQUALS),
    ("!=", operator::NOT_EQUALS),
    ("in", "@in"),
];
const SUMS: [(&str, &str); 2] = [("+", operator::ADD), ("-", "_-_")];
const PRODUCTS: [(&str, &str); 3] = [("*", "_*_"), ("/", "_/_"), ("%", "_%_")];

impl Parser<'_> {
    pub(super) fn expression(&mut self) -> Parsed {
        self.enter(Rule::Expression)?;
        let mut result = self.either()?;
        if let Some(offset) = self.accept("?") {
            let first = self.either()?;
            self.expect(":")?;
            let second = self.expression()?;
            result = self.call(offset, operator::CONDITIONAL, vec![result, first, second])?;
        }
        self.within[Rule::Expression as usize] -= 1;
        Ok(result)
    }

    fn either(&mut self) -> Parsed {
        self.logical("||", operator::OR, Self::both)
    }

    fn both(&mut self) -> Parsed {
        self.logical("&&", operator::AND, Self::relation)
    }

    /// Terms joined by a logical operator, as a balanced tree: a long row of them is no deep one.
    fn logical(
        &mut self,
        sign: &str,
        function: &'static str,
        term: fn(&mut Self) -> Parsed,
    ) -> Parsed {
        let first = term(self)?;
        if !self.is(sign) {
            return Ok(first);
        }
        let (mut terms, mut offsets) = (vec![Some(first)], Vec::new());
        while let Some(offset) = self.accept(sign) {
            offsets.push(offset);
            terms.push(Some(term(self)?));
        }
        self.balance(function, &mut terms, &offsets)
    }

    fn balance(
        &mut self,
        function: &str,
        terms: &mut [Option<Expression>],
        offsets: &[u32],
    ) -> Parsed {
        let middle = offsets.len() / 2;
        let Some(offset) = offsets.get(middle) else {
            return Ok(terms[0].take().expect("each term is taken once"));
        };
        let (before, after) = terms.split_at_mut(middle + 1);
        let first = self.balance(function, before, &offsets[..middle])?;
        let second = self.balance(function, after, &offsets[middle + 1..])?;
        let depth = first.depth.max(second.depth);
        let joined = self.call(*offset, function, vec![first, second])?;
        Ok(Expression { depth, ..joined })
    }

    fn relation(&mut self) -> Parsed {
        self.chain(Rule::Relation, &RELATIONS, Self::sum)
    }

    fn sum(&mut self) -> Parsed {
        self.chain(Rule::Calculation, &SUMS, Self::product)
    }

    fn product(&mut self) -> Parsed {
        self.chain(Rule::Calculation, &PRODUCTS, Self::unary)
    }

    /// Operands joined by operators of one rank, from left to right.
    fn chain(
        &mut self,
        rule: Rule,
        signs: &[(&str, &str)],
        operand: fn(&mut Self) -> Parsed,
    ) -> Parsed {
        let before = self.within[rule as usize];
        let mut result = operand(self)?;
        while let Some((_, function)) = signs.iter().find(|(sign, _)| self.is(sign)) {
            self.enter(rule)?;
            let offset = self.take().start;
            let second = operand(self)?;
            result = self.call(offset, function, vec![result, second])?;
        }
        self.within[rule as usize] = before;
        Ok(result)
    }

    fn unary(&mut self) -> Parsed {
        for (sign, function) in [("!", operator::NOT), ("-", operator::NEGATE)] {
            if !self.is(sign) || (sign == "-" && matches!(self.next(1), Token::Int | Token::Float))
            {
                continue;
            }
            let offset = self.spot().start;
            let mut times = 0;
            while self.accept(sign).is_some() {
                times += 1;
            }
            let operand = self.member()?;
            return if times % 2 == 0 {
                Ok(operand)
            } else {
                self.call(offset, function, vec![operand])
            };
        }
        self.member()
    }

    fn member(&mut self) -> Parsed {
        let before = self.within[Rule::Member as usize];
        let mut result = self.primary()?;
        loop {
            let offset = self.spot().start;
            if self.accept(".").is_some() {
                self.enter(Rule::Member)?;
                result = self.selection(offset, result)?;
            } else if self.accept("[").is_some() {
                self.enter(Rule::Member)?;
                let optional = self.accept("?").is_some();
                let index = self.expression()?;
                self.expect("]")?;
                let function = if optional {
                    operator::OPTIONAL_INDEX
                } else {
                    operator::INDEX
                };
                result = self.call(offset, function, vec![result, index])?;
            } else {
                self.within[Rule::Member as usize] = before;
                return Ok(result);
            }
        }
    }

    /// What follows a point: a field, or a function that is called on `operand`.
    fn selection(&mut self, offset: u32, operand: Expression) -> Parsed {
        let optional = self.accept("?").is_some();
        let name = self.spot();
        let Some(field) = self.field_name() else {
            let found = if name.token == Token::End {
                "."
            } else {
                &format!(".{}", self.shown(name))
            };
            return self.wrong(format!("no viable alternative at input '{found}'"));
        };
        if !optional && name.token == Token::Identifier && self.is("(") {
            let open = self.take().start;
            let arguments = self.arguments()?;
            return self.called(open, field, Some(operand), arguments);
        }
        if optional {
            let field = self.make(name.start, Kind::Literal(Literal::String(field)))?;
            return self.call(offset, operator::OPTIONAL_SELECT, vec![operand, field]);
        }
        self.make(
            offset,
            Kind::Select(Box::new(Select {
                operand,
                field,
                test: false,
            })),
        )
    }

    pub(super) fn field_name(&mut self) -> Option<Name> {
        let spot = self.spot();
        let text = match spot.token {
            Token::Identifier => self.shown(spot).into(),
            Token::Escaped => self.shown(spot).trim_matches('`').into(),
            _ => return None,
        };
        self.take();
        Some(text)
    }

    pub(super) fn arguments(&mut self) -> Parsed<Vec<Expression>> {
        let mut arguments = Vec::new();
        if self.accept(")").is_some() {
            return Ok(arguments);
        }
        self.first(ARGUMENT)?;
        loop {
            arguments.push(self.expression()?);
            if self.accept(",").is_none() {
                self.expect(")")?;
                return Ok(arguments);
            }
        }
    }

    /// A call, or what the macro of that name makes of it.
    pub(super) fn called(
        &mut self,
        open: u32,
        function: Name,
        target: Option<Expression>,
        arguments: Vec<Expression>,
    ) -> Parsed {
        let (target, arguments) = match macros::expand(self, open, &function, target, arguments) {
            Ok(expanded) => return self.checked(expanded),
            Err(unchanged) => unchanged,
        };
        self.make(
            open,
            Kind::Call(Box::new(Call {
                function,
                target,
                arguments,
            })),
        )
    }

    fn checked(&mut self, expanded: Expression) -> Parsed {
        if self.is_full() {
            self.issues
                .add(None, "expression is too large once its macros are expanded");
            return Err(Stop);
        }
        if expanded.depth > MAX_RECURSION {
            self.issues.add(None, "max recursion depth exceeded");
            return Err(Stop);
        }
        Ok(expanded)
    }
}
