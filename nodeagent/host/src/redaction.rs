//! Keeps the values of Secrets out of messages that come from a runtime, a CSI driver or a pod's
//! own commands. Those messages go into statuses, events and logs, which more people may read than
//! the Secrets.
//!
//! Such programs quote, escape and shorten what they were given. So values are compared by their
//! letters and digits alone, and a part of a long value is enough.

use std::collections::HashMap;
use std::ops::Range;

const HIDDEN: &str = "(hidden)";
/// A value with fewer letters and digits is found in too many messages by chance.
const MIN_VALUE_CHARS: usize = 6;
/// So many letters and digits in a row give away a part of a value.
const RUN: usize = 12;
/// A failing probe pays for them each time. The shortest values come first, as passwords and tokens
/// are short.
const MAX_BYTES: usize = 128 << 10;

#[derive(Clone, Default)]
pub struct Redaction {
    /// The letters and digits of each.
    values: Vec<Vec<u8>>,
    /// Hidden however short they are.
    words: Vec<String>,
}

impl Redaction {
    pub fn of<'a>(values: impl IntoIterator<Item = &'a [u8]>) -> Redaction {
        let mut values = Vec::from_iter(values);
        values.sort_by_key(|value| value.len());
        let mut left = MAX_BYTES;
        let within_limit = values.into_iter().map(|value| {
            let value = &value[..value.len().min(left)];
            left -= value.len();
            significant(&String::from_utf8_lossy(value))
                .map(|(_, byte)| byte)
                .collect()
        });
        Redaction {
            values: within_limit.collect(),
            words: Vec::new(),
        }
    }

    /// Adds a word that is known to be made of a Secret, and that the message is likely to be
    /// about.
    pub fn add_word(&mut self, word: &str) {
        self.values
            .push(significant(word).map(|(_, byte)| byte).collect());
        self.words
            .extend(Some(word.trim().to_owned()).filter(|word| !word.is_empty()));
    }

    pub fn apply(&self, message: &str) -> String {
        let mut is_hidden = vec![false; message.len()];
        let is_inside_word = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
        let bytes = message.as_bytes();
        for (start, word) in self
            .words
            .iter()
            .flat_map(|word| message.match_indices(word.as_str()))
        {
            if !is_inside_word(bytes[..start].last())
                && !is_inside_word(bytes.get(start + word.len()))
            {
                is_hidden[start..start + word.len()].fill(true);
            }
        }
        for run in self.runs_in(message) {
            is_hidden[run].fill(true);
        }
        // The punctuation at either end of a value goes with it, and so does the rest of a
        // character.
        let is_border =
            |index: usize| bytes[index].is_ascii_whitespace() || b"\"`".contains(&bytes[index]);
        for index in 1..bytes.len() {
            is_hidden[index] |= is_hidden[index - 1] && !is_border(index);
        }
        for index in (1..bytes.len()).rev() {
            is_hidden[index - 1] |= is_hidden[index] && !is_border(index - 1);
        }
        let mut shown = String::new();
        for (index, character) in message.char_indices() {
            if !is_hidden[index] {
                shown.push(character);
            } else if index == 0 || !is_hidden[index - 1] {
                shown.push_str(HIDDEN);
            }
        }
        shown
    }

    /// Where the message has a whole value, or a run of a long one.
    fn runs_in(&self, message: &str) -> Vec<Range<usize>> {
        let (offsets, letters): (Vec<usize>, Vec<u8>) = significant(message).unzip();
        let mut found = Vec::new();
        for length in MIN_VALUE_CHARS..=RUN {
            let mut values = self
                .values
                .iter()
                .filter(|value| value.len().min(RUN) == length)
                .peekable();
            if values.peek().is_none() {
                continue;
            }
            let mut starts: HashMap<&[u8], Vec<usize>> = HashMap::new();
            letters
                .windows(length)
                .enumerate()
                .for_each(|(start, run)| starts.entry(run).or_default().push(start));
            let matching = values
                .flat_map(|value| value.windows(length))
                .filter_map(|run| starts.remove(run));
            found.extend(
                matching
                    .flatten()
                    .map(|start| offsets[start]..offsets[start + length - 1] + 1),
            );
        }
        found
    }
}

/// The bytes that no quoting changes, with their offsets. Escape sequences are left out, however
/// often they were escaped.
fn significant(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let (mut is_escaped, mut skipped) = (false, 0);
    text.bytes().enumerate().filter(move |&(_, byte)| {
        if std::mem::replace(&mut is_escaped, byte == b'\\') {
            skipped = match byte {
                b'a' | b'b' | b'f' | b'n' | b'r' | b't' | b'v' => 1,
                b'x' => 3,
                b'u' => 5,
                _ => 0,
            };
        }
        if skipped > 0 {
            skipped -= 1;
            return false;
        }
        byte.is_ascii_alphanumeric() || !byte.is_ascii()
    })
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn values_go_and_the_rest_stays() {
        let key = "first line of a key\nsecond line of it";
        let mut redaction = Redaction::of(["p@ss/w0rd!", key, "true", ""].map(str::as_bytes));
        redaction.add_word("abc");
        let table = [
            (
                r#"exec: "p@ss/w0rd!": stat p@ss/w0rd!: no such file"#,
                r#"exec: "(hidden)": stat (hidden) no such file"#,
            ),
            (
                r#"got "first line of a key\nsecond li"..."#,
                r#"got "(hidden)"..."#,
            ),
            ("just second line of it", "just (hidden)"),
            (
                r#"exec: "abc": abcd is true"#,
                r#"exec: "(hidden)": abcd is true"#,
            ),
            ("", ""),
        ];
        for (message, expected) in table {
            assert_eq!(redaction.apply(message), expected);
        }
    }

    #[test]
    fn no_quoting_lets_a_value_through() {
        const PIECES: [&str; 12] = [
            "Q", "Z7", "QQZ", "é", "\"", "\\", "\n", "\t", " ", "/", "&", "\u{1}",
        ];
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let mut value = "ZQZQZQ".to_owned();
            for _ in 0..random.random_range(0..30) {
                value += PIECES[random.random_range(0..PIECES.len())];
            }
            let (redaction, mut quoted) = (Redaction::of([value.as_bytes()]), value.clone());
            for _ in 0..3 {
                let shown = redaction.apply(&format!("failed: {quoted} is wrong"));
                assert!(
                    shown.starts_with("failed: ") && !shown.contains(['Q', 'Z', 'é']),
                    "{value:?}: {shown}"
                );
                quoted = serde_json::to_string(&quoted).expect("a string");
            }
        }
    }
}
