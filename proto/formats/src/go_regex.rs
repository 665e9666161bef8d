//! Rewrites a regular expression as Go writes it (RE2) for the regex crate, which speaks nearly the
//! same language.
//!
//! Go's `\d`, `\w`, `\s` and `\b` know ASCII only, its classes cannot be nested or combined, and it
//! has `\Q...\E`.

pub fn translated(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len() + 16);
    let mut rest = pattern;
    // Where the members of a class begin in `out`.
    let mut class: Option<usize> = None;
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        match character {
            '\\' => {
                let Some(escaped) = rest.chars().next() else {
                    out.push('\\');
                    break;
                };
                rest = &rest[escaped.len_utf8()..];
                if escaped == 'Q' {
                    let (literal, after) = rest.split_once("\\E").unwrap_or((rest, ""));
                    out.push_str(&regex_syntax::escape(literal));
                    rest = after;
                    continue;
                }
                push_escape(&mut out, escaped, class.is_some());
            }
            '[' if class.is_none() => {
                out.push('[');
                if let Some(after) = rest.strip_prefix('^') {
                    out.push('^');
                    rest = after;
                }
                class = Some(out.len());
            }
            '[' if rest.starts_with(':') && rest.contains(":]") => {
                let (name, after) = rest.split_once(":]").unwrap_or((rest, ""));
                out.push('[');
                out.push_str(name);
                out.push_str(":]");
                rest = after;
            }
            // The first member may be a bracket.
            ']' if class.is_some_and(|start| start < out.len()) => {
                out.push(']');
                class = None;
            }
            // Two of them are a range that begins or ends with one.
            '-' if class == Some(out.len()) && rest.starts_with('-') => out.push_str("\\-"),
            '-' if class.is_some() && rest.starts_with('-') => {
                out.push_str("-\\-");
                rest = &rest[1..];
            }
            '[' | ']' | '&' | '~' if class.is_some() => out.extend(['\\', character]),
            other => out.push(other),
        }
    }
    out
}

fn push_escape(out: &mut String, escaped: char, in_class: bool) {
    match (escaped, in_class) {
        ('d', true) => out.push_str("0-9"),
        ('w', true) => out.push_str("0-9A-Za-z_"),
        ('s', true) => out.push_str("\\t\\n\\x0C\\r "),
        ('d', false) => out.push_str("[0-9]"),
        ('w', false) => out.push_str("[0-9A-Za-z_]"),
        ('s', false) => out.push_str("[\\t\\n\\x0C\\r ]"),
        ('D', _) => out.push_str("[^0-9]"),
        ('W', _) => out.push_str("[^0-9A-Za-z_]"),
        ('S', _) => out.push_str("[^\\t\\n\\x0C\\r ]"),
        ('b', false) => out.push_str("(?-u:\\b)"),
        ('B', false) => out.push_str("(?-u:\\B)"),
        // The regex crate would read `\<` and `\>` as word boundaries.
        ('<' | '>', _) => out.push(escaped),
        (other, _) => out.extend(['\\', other]),
    }
}
