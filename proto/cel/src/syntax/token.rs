//! Text into tokens.

use crate::issues::Issues;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token {
    /// Punctuation, an operator, or one of the words `in`, `true`, `false` and `null`.
    Sign(&'static str),
    Float,
    Int,
    Uint,
    String,
    Bytes,
    Identifier,
    /// A name between backquotes.
    Escaped,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Spot {
    pub token: Token,
    pub start: u32,
    pub end: u32,
}

/// The longer ones first, as each is tried in turn.
const SIGNS: [&str; 25] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!",
    "?", ":", "+", "*", "/", "%", "=",
];
const WORDS: [&str; 4] = ["in", "true", "false", "null"];

/// The tokens of `text`, an end behind them. What is none is reported and left out.
pub(super) fn tokens(text: &str, issues: &mut Issues) -> Vec<Spot> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(first) = text[at..].chars().next() {
        let rest = &text[at..];
        if matches!(first, '\t' | ' ' | '\r' | '\n' | '\u{c}') {
            at += 1;
        } else if rest.starts_with("//") {
            at += rest.find('\n').unwrap_or(rest.len());
        } else {
            match one(rest, first) {
                Ok((token, length)) => {
                    found.push(Spot {
                        token,
                        start: at as u32,
                        end: (at + length) as u32,
                    });
                    at += length;
                }
                Err(length) => {
                    let wrong = &rest[..length];
                    issues.add(
                        Some(at as u32),
                        format!("Syntax error: token recognition error at: '{wrong}'"),
                    );
                    at += length;
                }
            }
        }
    }
    let end = text.len() as u32;
    found.push(Spot {
        token: Token::End,
        start: end,
        end,
    });
    found
}

/// The token at the start of `rest` and its length; else the length of what cannot be one.
fn one(rest: &str, first: char) -> Result<(Token, usize), usize> {
    let second = rest[first.len_utf8()..].chars().next();
    if first.is_ascii_digit() || (first == '.' && second.is_some_and(|next| next.is_ascii_digit()))
    {
        return Ok(number(rest.as_bytes()));
    }
    if let Some(string) = string(rest) {
        return string;
    }
    if first.is_ascii_alphabetic() || first == '_' {
        let length = word(rest);
        let sign = WORDS.into_iter().find(|word| *word == &rest[..length]);
        return Ok((sign.map_or(Token::Identifier, Token::Sign), length));
    }
    if first == '`' {
        let allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.-/ ".contains(byte);
        let length = rest.as_bytes()[1..]
            .iter()
            .take_while(|byte| allowed(byte))
            .count();
        let closed = length > 0 && rest.as_bytes().get(length + 1) == Some(&b'`');
        return if closed {
            Ok((Token::Escaped, length + 2))
        } else {
            Err(length + 1)
        };
    }
    match SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
        // The first of two characters that make a sign only together is reported with what stands
        // behind it.
        None if matches!(first, '|' | '&') => Err(1 + second.map_or(0, char::len_utf8)),
        Some("=") => Err(1 + second.map_or(0, char::len_utf8)),
        None => Err(first.len_utf8()),
        Some(sign) => Ok((Token::Sign(sign), sign.len())),
    }
}

fn word(rest: &str) -> usize {
    rest.bytes()
        .take_while(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
        .count()
}

fn digits(bytes: &[u8]) -> usize {
    bytes
        .iter()
        .take_while(|byte| byte.is_ascii_digit())
        .count()
}

fn number(bytes: &[u8]) -> (Token, usize) {
    let suffixed = |token, length: usize| match bytes.get(length) {
        Some(b'u' | b'U') => (Token::Uint, length + 1),
        _ => (token, length),
    };
    if bytes.starts_with(b"0x") {
        let hex = bytes[2..]
            .iter()
            .take_while(|byte| byte.is_ascii_hexdigit())
            .count();
        if hex > 0 {
            return suffixed(Token::Int, 2 + hex);
        }
    }
    let mut length = digits(bytes);
    let fraction = match bytes.get(length) {
        Some(b'.') => digits(&bytes[length + 1..]),
        _ => 0,
    };
    if fraction > 0 {
        length += 1 + fraction;
    }
    if let Some(b'e' | b'E') = bytes.get(length) {
        let sign = usize::from(matches!(bytes.get(length + 1), Some(b'+' | b'-')));
        let exponent = digits(&bytes[length + 1 + sign..]);
        if exponent > 0 {
            return (Token::Float, length + 1 + sign + exponent);
        }
    }
    if fraction > 0 {
        (Token::Float, length)
    } else {
        suffixed(Token::Int, length)
    }
}

/// The string or the bytes at the start of `rest`, if quotes stand there.
fn string(rest: &str) -> Option<Result<(Token, usize), usize>> {
    let bytes = rest.as_bytes();
    let binary = usize::from(matches!(bytes.first(), Some(b'b' | b'B')));
    let raw = usize::from(matches!(bytes.get(binary), Some(b'r' | b'R')));
    let open = binary + raw;
    let quote = *bytes
        .get(open)
        .filter(|byte| matches!(byte, b'"' | b'\''))?;
    let token = if binary == 1 {
        Token::Bytes
    } else {
        Token::String
    };
    let triple = bytes[open..].starts_with(&[quote; 3]);
    let closing: &[u8] = if triple { &[quote; 3] } else { &[quote] };
    let mut at = open + closing.len();
    loop {
        match bytes.get(at) {
            Some(_) if bytes[at..].starts_with(closing) => {
                return Some(Ok((token, at + closing.len())));
            }
            None | Some(b'\n' | b'\r') if !triple || at >= bytes.len() => {
                // Three quotes that are never closed are an empty string and a quote.
                return Some(if triple {
                    Ok((token, open + 2))
                } else {
                    Err(at)
                });
            }
            Some(b'\\') if raw == 0 => match escape(&bytes[at + 1..]) {
                Some(length) => at += 1 + length,
                None => {
                    let next = rest[at + 1..].chars().next().map_or(0, char::len_utf8);
                    return Some(Err(at + 1 + next));
                }
            },
            _ => at += 1,
        }
    }
}

/// The length of what follows a backslash, if it is an escape sequence.
fn escape(after: &[u8]) -> Option<usize> {
    let all = |count: usize, fits: fn(&u8) -> bool| {
        after
            .get(1..=count)
            .is_some_and(|digits| digits.iter().all(fits))
            .then_some(count + 1)
    };
    match after.first()? {
        b'a' | b'b' | b'f' | b'n' | b'r' | b't' | b'v' | b'"' | b'\'' | b'\\' | b'?' | b'`' => {
            Some(1)
        }
        b'x' | b'X' => all(2, u8::is_ascii_hexdigit),
        b'u' => all(4, u8::is_ascii_hexdigit),
        b'U' => all(8, u8::is_ascii_hexdigit),
        b'0'..=b'3' => all(2, |byte| (b'0'..=b'7').contains(byte)),
        _ => None,
    }
}
