//! Finds a value in JSON text without reading what stands behind it, and without building anything
//! of what stands before it.
//!
//! It does not check the syntax. Text that is no JSON gives a wrong position or none, and never a
//! panic.

/// Where the value of a member begins. `object` is where its object does.
pub fn member(json: &[u8], object: usize, name: &str) -> Option<usize> {
    parts(json, object)
        .find(|(own, _)| *own == Some(name.as_bytes()))
        .map(|(_, start)| start)
}

/// The members of an object or the items of a list: the name as it is written, and where the value
/// begins.
fn parts(json: &[u8], container: usize) -> impl Iterator<Item = (Option<&[u8]>, usize)> {
    let opening = after_space(json, container);
    let mut previous = None;
    std::iter::from_fn(move || {
        let separator = match previous {
            None => Some(opening).filter(|at| matches!(json.get(*at), Some(b'{' | b'[')))?,
            Some(start) => Some(after_space(json, end(json, start)?))
                .filter(|at| json.get(*at) == Some(&b','))?,
        };
        let (mut name, mut start) = (None, after_space(json, separator + 1));
        if matches!(json.get(start)?, b'}' | b']') {
            return None;
        }
        if json[opening] == b'{' {
            let name_end = end(json, start)?;
            name = Some(json.get(start + 1..name_end.checked_sub(1)?)?);
            start = after_space(json, after_space(json, name_end) + 1);
        }
        previous = Some(start);
        Some((name, start))
    })
}

/// The position just behind the value that begins at `start`.
pub fn end(json: &[u8], start: usize) -> Option<usize> {
    let (mut at, mut depth) = (start, 0_usize);
    loop {
        match *json.get(at)? {
            b'"' => at = closing_quote(json, at + 1)?,
            b'{' | b'[' => depth += 1,
            b'}' | b']' | b',' if depth == 0 => return Some(at),
            b'}' | b']' => depth -= 1,
            _ => {
                at += 1;
                continue;
            }
        }
        at += 1;
        if depth == 0 {
            return Some(at);
        }
    }
}

/// `at` is behind the opening quote.
#[inline]
pub(crate) fn closing_quote(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += quote_or_backslash(json.get(at..)?)?;
        if json[at] == b'"' {
            return Some(at);
        }
        at += 2;
    }
}

/// Returns the position of the first quote or backslash. Most strings end within a few words,
/// before a call of `memchr2` has paid off.
#[inline]
fn quote_or_backslash(text: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    const MAX_WORDS: usize = 4;
    // The lowest bit that is set lies in the first byte that equals `byte`.
    let matches = |word: u64, byte: u8| {
        let difference = word ^ (ONES * u64::from(byte));
        difference.wrapping_sub(ONES) & !difference & (ONES << 7)
    };
    for (index, word) in text.as_chunks::<8>().0.iter().take(MAX_WORDS).enumerate() {
        let word = u64::from_le_bytes(*word);
        let found = matches(word, b'"') | matches(word, b'\\');
        if found != 0 {
            return Some(8 * index + found.trailing_zeros() as usize / 8);
        }
    }
    memchr::memchr2(b'"', b'\\', text)
}

pub(crate) fn after_space(json: &[u8], mut at: usize) -> usize {
    while json.get(at).is_some_and(u8::is_ascii_whitespace) {
        at += 1;
    }
    at
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn the_first_quote_or_backslash_is_found_among_any_bytes() {
        for (filler, wanted) in (0..=u8::MAX).flat_map(|filler| [(filler, b'"'), (filler, b'\\')]) {
            for (before, after) in (0..42).flat_map(|before| [(before, 0), (before, 9)]) {
                let text = [vec![filler; before], vec![wanted], vec![filler; after]].concat();
                assert_eq!(
                    quote_or_backslash(&text),
                    memchr::memchr2(b'"', b'\\', &text),
                    "{text:?}"
                );
            }
        }
    }

    #[test]
    fn every_member_is_found_and_no_cut_text_panics() {
        let object = json!({"a": "\\\"}],", "b": {"c": [1, {"d": "\\"}], "e": {}}, "c": -1.5, "d": [], "": null, "e": true});
        for text in [object.to_string(), format!("{object:#}")] {
            let json = text.as_bytes();
            for (name, expected) in object.as_object().expect("an object") {
                let start = member(json, 0, name).expect("a member");
                let found: Value =
                    serde_json::from_slice(&json[start..end(json, start).expect("an end")])
                        .expect("JSON");
                assert_eq!(&found, expected);
            }
            assert_eq!(member(json, 0, "f"), None);
            for (from, to) in (0..json.len()).flat_map(|to| (0..=to).map(move |from| (from, to))) {
                assert!(parts(&json[from..to], 0).count() <= to - from);
            }
        }
    }
}
