//! What an operand can be: a constant, a name, a call, a list, a map, a message, or anything in
//! parentheses.

use super::super::literal;
use super::super::token::Token;
use super::super::tree::{Element, Entry, Field, Kind, Literal, Name};
use super::{Parsed, Parser};
use crate::schema::RESERVED;

/// What an operand can begin with, in the words and the order of upstream's messages; then the same
/// where a list, a map or the arguments of a call may end instead.
const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ELEMENT: &str = "{'[', ']', '{', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
const ENTRY: &str = "{'[', '{', '}', '(', '.', ',', '-', '!', '?', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";
pub(super) const ARGUMENT: &str = "{'[', '{', '(', ')', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}";

impl Parser<'_> {
    pub(super) fn primary(&mut self) -> Parsed {
        let spot = self.spot();
        match spot.token {
            Token::Sign("(") => {
                self.take();
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            Token::Sign("[") => self.list(),
            Token::Sign("{") => self.map(),
            Token::Identifier => self.named(""),
            Token::Sign(".") if self.next(1) == Token::Identifier => {
                self.take();
                self.named(".")
            }
            _ => self.constant(),
        }
    }

    /// Whether what stands here can be the first part of something in brackets, or its end.
    pub(super) fn first(&mut self, expected: &str) -> Parsed<()> {
        let end = matches!(self.peek(), Token::Sign("]" | "}" | ")" | "," | "?"));
        if end || starts_operand(self.peek()) {
            return Ok(());
        }
        let fits = starts_operand(self.next(1));
        self.unexpected(expected, fits)
    }

    fn constant(&mut self) -> Parsed {
        let spot = self.spot();
        let negative = self.accept("-").is_some();
        let value = self.spot();
        let text = self.shown(value).to_owned();
        let signed = |digits: &str| {
            if negative {
                format!("-{digits}")
            } else {
                digits.to_owned()
            }
        };
        let literal = match value.token {
            Token::Int => integer(&signed, &text)
                .map(Literal::Int)
                .ok_or("invalid int literal"),
            Token::Float => signed(&text)
                .parse()
                .ok()
                .filter(|value: &f64| value.is_finite())
                .map(Literal::Double)
                .ok_or("invalid double literal"),
            Token::Uint => {
                let digits = &text[..text.len() - 1];
                let value = match digits.strip_prefix("0x") {
                    Some(hex) => u64::from_str_radix(hex, 16),
                    None => digits.parse(),
                };
                value.map(Literal::Uint).map_err(|_| "invalid uint literal")
            }
            Token::String => literal::string(&text).map(|text| Literal::String(text.into())),
            Token::Bytes => literal::bytes(&text).map(|bytes| Literal::Bytes(bytes.into())),
            Token::Sign("true") => Ok(Literal::Bool(true)),
            Token::Sign("false") => Ok(Literal::Bool(false)),
            Token::Sign("null") => Ok(Literal::Null),
            _ => return self.unexpected(OPERAND, starts_operand(self.next(1))),
        };
        self.take();
        match literal {
            Ok(literal) => self.make(spot.start, Kind::Literal(literal)),
            Err(message) => self.broken(spot.start, message.to_owned()),
        }
    }

    /// Reports what is wrong, and lets the parser go on.
    pub fn broken(&mut self, offset: u32, message: String) -> Parsed {
        self.issues.add(Some(offset), message);
        self.make(offset, Kind::Broken)
    }

    /// A name: a variable, a function that is called, or a message that is made.
    fn named(&mut self, leading: &str) -> Parsed {
        let spot = self.spot();
        if self.is_message() {
            return self.message(leading);
        }
        self.take();
        let word = self.shown(spot).to_owned();
        let name: Name = format!("{leading}{word}").into();
        let call = match self.accept("(") {
            Some(open) => Some((open, self.arguments()?)),
            None => None,
        };
        if RESERVED.contains(&word.as_str()) {
            return self.broken(spot.start, format!("reserved identifier: {word}"));
        }
        match call {
            Some((open, arguments)) => self.called(open, name, None, arguments),
            None => self.make(spot.start, Kind::Ident(name)),
        }
    }

    fn is_message(&self) -> bool {
        let mut ahead = 1;
        while self.next(ahead) == Token::Sign(".") && self.next(ahead + 1) == Token::Identifier {
            ahead += 2;
        }
        self.next(ahead) == Token::Sign("{")
    }

    fn message(&mut self, leading: &str) -> Parsed {
        let mut name = leading.to_owned();
        while !self.is("{") {
            let spot = self.take();
            name.push_str(self.shown(spot));
        }
        let offset = self.take().start;
        let mut fields = Vec::new();
        while !self.is("}") {
            if self.accept(",").is_some() {
                break;
            }
            let optional = self.accept("?").is_some();
            let Some(name) = self.field_name() else {
                return self.unexpected("{'}', ',', '?', IDENTIFIER, ESC_IDENTIFIER}", false);
            };
            let colon = self.expect(":")?;
            let id = self.id(colon);
            fields.push(Field {
                id,
                name,
                value: self.expression()?,
                optional,
            });
            if self.accept(",").is_none() {
                break;
            }
        }
        self.expect("}")?;
        self.make(offset, Kind::Struct(name.into(), fields))
    }

    fn list(&mut self) -> Parsed {
        let offset = self.take().start;
        self.first(ELEMENT)?;
        let mut elements = Vec::new();
        while !self.is("]") {
            if elements.is_empty() && self.accept(",").is_some() {
                break;
            }
            let optional = self.accept("?").is_some();
            elements.push(Element {
                value: self.expression()?,
                optional,
            });
            if self.accept(",").is_none() {
                break;
            }
        }
        self.expect("]")?;
        self.make(offset, Kind::List(elements))
    }

    fn map(&mut self) -> Parsed {
        let offset = self.take().start;
        self.first(ENTRY)?;
        let mut entries = Vec::new();
        while !self.is("}") {
            if entries.is_empty() && self.accept(",").is_some() {
                break;
            }
            let optional = self.accept("?").is_some();
            let key = self.expression()?;
            self.expect(":")?;
            entries.push(Entry {
                key,
                value: self.expression()?,
                optional,
            });
            if self.accept(",").is_none() {
                break;
            }
        }
        self.expect("}")?;
        self.make(offset, Kind::Map(entries))
    }
}

fn starts_operand(token: Token) -> bool {
    match token {
        Token::Sign(sign) => {
            ["[", "{", "(", ".", "-", "!", "true", "false", "null"].contains(&sign)
        }
        Token::Escaped | Token::End => false,
        _ => true,
    }
}

fn integer(signed: &dyn Fn(&str) -> String, text: &str) -> Option<i64> {
    match text.strip_prefix("0x") {
        Some(hex) => i64::from_str_radix(&signed(hex), 16).ok(),
        None => signed(text).parse().ok(),
    }
}
