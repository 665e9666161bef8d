//! Splits a piece of nginx's configuration into directives.

pub(super) const END_OF_BLOCK: &str = "}";

/// The words of each directive, and [`END_OF_BLOCK`] where a block ends. None if a quote is not
/// closed.
pub(crate) fn directives(snippet: &str) -> Option<Vec<Vec<String>>> {
    let (mut all, mut words, mut rest) = (Vec::new(), Vec::new(), snippet.trim_start());
    while let Some(first) = rest.chars().next() {
        let end = match first {
            '#' => rest.find('\n').unwrap_or(rest.len()),
            ';' | '{' | '}' => {
                all.extend((!words.is_empty()).then(|| std::mem::take(&mut words)));
                all.extend((first == '}').then(|| vec![END_OF_BLOCK.to_owned()]));
                1
            }
            '"' | '\'' => {
                let end = 1 + end_of_word(&rest[1..], |it| it == first)?;
                words.push(rest[1..end].to_owned());
                end + 1
            }
            _ => {
                let end = end_of_word(rest, |it| it.is_whitespace() || matches!(it, ';' | '{'))
                    .unwrap_or(rest.len());
                words.push(rest[..end].to_owned());
                end
            }
        };
        rest = rest[end..].trim_start();
    }
    all.extend((!words.is_empty()).then_some(words));
    Some(all)
}

/// A backslash escapes the next character, and the brace of `${name}` begins no block.
fn end_of_word(text: &str, ends: impl Fn(char) -> bool) -> Option<usize> {
    let (mut is_escaped, mut is_variable) = (false, false);
    for (at, character) in text.char_indices() {
        if ends(character) && !is_escaped && !(is_variable && character == '{') {
            return Some(at);
        }
        (is_escaped, is_variable) = (character == '\\' && !is_escaped, character == '$');
    }
    None
}
