//! Tokens into a tree, by CEL's grammar: each rule is one function. Here stand the limits and what
//! is said of errors.

mod macros;
mod maker;
mod operators;
mod primary;

use super::token::{Spot, Token, tokens};
use super::tree::{Call, Expression, Kind};
use crate::issues::Issues;

/// Characters of an expression.
const MAX_EXPRESSION_CHARS: usize = 100_000;
/// How often a rule of the grammar may stand within itself.
const MAX_RECURSION: u16 = 250;
/// Macros copy what they are given; chained, they would double it each time.
const MAX_NODES: u32 = 400_000;

/// An issue was reported, and what follows it would only mislead.
pub(super) struct Stop;

type Parsed<T = Expression> = Result<T, Stop>;

/// The tree of an expression, with the position of each node.
#[derive(Debug)]
pub(crate) struct Parsing {
    pub root: Expression,
    /// The position of each node in the source, indexed by node number.
    pub offsets: Vec<u32>,
}

/// Reads an expression.
///
/// # Errors
/// What is wrong with its text, in upstream's words.
pub(crate) fn parse(text: &str, has_bind: bool) -> Result<Parsing, Issues> {
    let mut issues = Issues::new(text);
    let length = if text.len() > MAX_EXPRESSION_CHARS {
        text.chars().count()
    } else {
        0
    };
    if length > MAX_EXPRESSION_CHARS {
        issues.add(
            None,
            format!("expression code point size exceeds limit: size: {length}, limit {MAX_EXPRESSION_CHARS}"),
        );
        return Err(issues);
    }
    let tokens = tokens(text, &mut issues);
    let mut parser = Parser {
        text,
        tokens,
        at: 0,
        issues,
        offsets: vec![0],
        within: [0; 4],
        has_bind,
    };
    let root = parser.expression().and_then(|root| {
        parser.end()?;
        Ok(root)
    });
    let Parser {
        issues, offsets, ..
    } = parser;
    issues.into_result()?;
    match root {
        Ok(root) => Ok(Parsing { root, offsets }),
        Err(Stop) => unreachable!("only an issue stops the parser"),
    }
}

/// Rules that may stand within themselves.
#[derive(Clone, Copy)]
enum Rule {
    Expression,
    Relation,
    Calculation,
    Member,
}

pub(super) struct Parser<'t> {
    text: &'t str,
    tokens: Vec<Spot>,
    at: usize,
    pub issues: Issues,
    offsets: Vec<u32>,
    within: [u16; 4],
    /// `cel.bind` is a macro.
    pub has_bind: bool,
}

impl Parser<'_> {
    fn enter(&mut self, rule: Rule) -> Parsed<()> {
        self.within[rule as usize] += 1;
        if self.within[rule as usize] > MAX_RECURSION {
            self.issues.add(
                None,
                format!("expression recursion limit exceeded: {MAX_RECURSION}"),
            );
            return Err(Stop);
        }
        Ok(())
    }

    fn peek(&self) -> Token {
        self.tokens[self.at].token
    }

    fn next(&self, ahead: usize) -> Token {
        self.tokens
            .get(self.at + ahead)
            .map_or(Token::End, |spot| spot.token)
    }

    fn spot(&self) -> Spot {
        self.tokens[self.at]
    }

    fn take(&mut self) -> Spot {
        let spot = self.tokens[self.at];
        self.at = (self.at + 1).min(self.tokens.len() - 1);
        spot
    }

    fn is(&self, sign: &str) -> bool {
        matches!(self.peek(), Token::Sign(found) if found == sign)
    }

    fn accept(&mut self, sign: &str) -> Option<u32> {
        self.is(sign).then(|| self.take().start)
    }

    fn shown(&self, spot: Spot) -> &str {
        if spot.token == Token::End {
            "<EOF>"
        } else {
            &self.text[spot.start as usize..spot.end as usize]
        }
    }

    fn wrong<T>(&mut self, message: String) -> Parsed<T> {
        let start = self.spot().start;
        self.issues
            .add(Some(start), format!("Syntax error: {message}"));
        Err(Stop)
    }

    /// What stands here is none of `expected`; `fits` says whether what follows it would be.
    fn unexpected<T>(&mut self, expected: &str, fits: bool) -> Parsed<T> {
        let how = if fits { "extraneous" } else { "mismatched" };
        let found = self.shown(self.spot()).to_owned();
        self.wrong(format!("{how} input '{found}' expecting {expected}"))
    }

    fn expect(&mut self, sign: &str) -> Parsed<u32> {
        if let Some(start) = self.accept(sign) {
            return Ok(start);
        }
        if self.peek() == Token::End && sign != ":" {
            return self.wrong(format!("missing '{sign}' at '<EOF>'"));
        }
        let fits = matches!(self.next(1), Token::Sign(found) if found == sign);
        self.unexpected(&format!("'{sign}'"), fits)
    }

    fn end(&mut self) -> Parsed<()> {
        if self.peek() == Token::End {
            return Ok(());
        }
        let fits = self.next(1) == Token::End;
        self.unexpected("<EOF>", fits)
    }

    /// A number for a node that stands at `offset`.
    pub fn id(&mut self, offset: u32) -> u32 {
        self.offsets.push(offset);
        self.offsets.len() as u32 - 1
    }

    pub fn offset(&self, id: u32) -> u32 {
        self.offsets[id as usize]
    }

    /// Whether macros made more of the expression than can be checked.
    pub fn is_full(&self) -> bool {
        self.offsets.len() as u32 > MAX_NODES
    }

    fn make(&mut self, offset: u32, kind: Kind) -> Parsed {
        let id = self.id(offset);
        let counted = matches!(kind, Kind::Select(_) | Kind::Call(_));
        let mut below = 0;
        let expression = Expression { id, depth: 0, kind };
        expression.children(&mut |child| below = below.max(child.depth));
        let depth = below + u16::from(counted);
        if depth > MAX_RECURSION {
            self.issues.add(None, "max recursion depth exceeded");
            return Err(Stop);
        }
        Ok(Expression {
            depth,
            ..expression
        })
    }

    fn call(&mut self, offset: u32, function: &str, arguments: Vec<Expression>) -> Parsed {
        self.make(
            offset,
            Kind::Call(Box::new(Call {
                function: function.into(),
                target: None,
                arguments,
            })),
        )
    }
}
