//! The notation of a Corefile: a directive on each line, blocks in braces, quotes and comments.

use std::mem;

use crate::problems::{Line, Problems};

/// A server block, a directive and its options take three levels.
const MAX_DEPTH: usize = 8;
const MAX_LINE_BYTES: usize = 8192;
const MAX_DIRECTIVES: usize = 50_000;

pub struct Directive<'a> {
    pub line: Line<'a>,
    pub words: Vec<&'a str>,
    pub block: Option<Vec<Directive<'a>>>,
}

impl<'a> Directive<'a> {
    pub fn children(&self) -> &[Directive<'a>] {
        self.block.as_deref().unwrap_or_default()
    }
}

enum Token<'a> {
    Word(&'a str),
    Open,
    Close,
}

/// Reads the value of one key. A block that is still open at the end is reported, and ends there.
pub fn parse<'a>(key: &'a str, text: &'a str, problems: &mut Problems) -> Vec<Directive<'a>> {
    let mut tree = Tree::default();
    for (index, text) in text
        .lines()
        .flat_map(|line| line.trim_end_matches('\r').split('\r'))
        .enumerate()
    {
        let line = Line {
            key,
            number: index + 1,
            text,
        };
        if text.len() > MAX_LINE_BYTES {
            problems.mistake(
                line,
                &format!("the line has more than {MAX_LINE_BYTES} bytes"),
            );
        } else if let Err(limit) = tree.add_line(line, problems) {
            problems.mistake(line, &format!("{limit}, so the whole key is ignored"));
            return Vec::new();
        }
    }
    while let Some(line) = tree.close() {
        problems.mistake(line, "the closing } is missing");
    }
    tree.current
}

#[derive(Default)]
struct Tree<'a> {
    /// The directives of the innermost open block.
    current: Vec<Directive<'a>>,
    /// The directives of each block around it. The last one of each list has opened the next block.
    outer: Vec<Vec<Directive<'a>>>,
    count: usize,
}

impl<'a> Tree<'a> {
    fn add_line(&mut self, line: Line<'a>, problems: &mut Problems) -> Result<(), String> {
        let mut follows_word = false;
        for token in tokens(line.text) {
            match (&token, self.current.last_mut()) {
                (Token::Word(word), Some(last)) if follows_word => last.words.push(word),
                (Token::Word(word), _) => self.push(line, vec![word])?,
                (Token::Open, _) => self.open(line)?,
                (Token::Close, _) => {
                    if self.close().is_none() {
                        problems.mistake(line, "this } closes no block");
                    }
                }
            }
            follows_word = matches!(token, Token::Word(_));
        }
        Ok(())
    }

    fn push(&mut self, line: Line<'a>, words: Vec<&'a str>) -> Result<(), String> {
        self.count += 1;
        if self.count > MAX_DIRECTIVES {
            return Err(format!("there are more than {MAX_DIRECTIVES} lines"));
        }
        self.current.push(Directive {
            line,
            words,
            block: None,
        });
        Ok(())
    }

    fn open(&mut self, line: Line<'a>) -> Result<(), String> {
        if self.outer.len() == MAX_DEPTH {
            return Err(format!("blocks are nested more than {MAX_DEPTH} deep"));
        }
        if self.current.last().is_none_or(|last| last.block.is_some()) {
            self.push(line, Vec::new())?;
        }
        self.outer.push(mem::take(&mut self.current));
        Ok(())
    }

    /// Ends the innermost block, and returns the line of its directive.
    fn close(&mut self) -> Option<Line<'a>> {
        let block = mem::replace(&mut self.current, self.outer.pop()?);
        let owner = self.current.last_mut()?;
        owner.block = Some(block);
        Some(owner.line)
    }
}

/// Editors and web pages leave byte-order marks and zero-width spaces in text.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}')
}

fn tokens(mut rest: &str) -> Vec<Token<'_>> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_start_matches(is_blank);
        if rest.is_empty() || rest.starts_with('#') {
            return tokens;
        }
        if let Some((quoted, after)) = rest
            .strip_prefix('"')
            .and_then(|inner| inner.split_once('"'))
        {
            tokens.push(Token::Word(quoted));
            rest = after;
            continue;
        }
        let end = rest
            .find(|character| is_blank(character) || character == '#')
            .unwrap_or(rest.len());
        let word;
        (word, rest) = rest.split_at(end);
        // Other braces in a word belong to a regular expression, or to a replacement such as `{1}`.
        match word.strip_suffix('{') {
            Some("") => tokens.push(Token::Open),
            Some(before) => tokens.extend([Token::Word(before), Token::Open]),
            None if word == "}" => tokens.push(Token::Close),
            None => tokens.push(Token::Word(word)),
        }
    }
}
