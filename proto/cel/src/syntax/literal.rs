//! What the text of a string or bytes literal stands for.

const WRONG: &str = "unable to unescape string";

/// The text between the quotes, with its escape sequences resolved.
pub(super) fn string(text: &str) -> Result<String, &'static str> {
    let bytes = unescape(text, false)?;
    String::from_utf8(bytes).map_err(|_| WRONG)
}

/// The same for a literal that begins with `b`: `\x` and octal sequences are bytes, not characters.
pub(super) fn bytes(text: &str) -> Result<Vec<u8>, &'static str> {
    unescape(&text[1..], true)
}

fn unescape(text: &str, binary: bool) -> Result<Vec<u8>, &'static str> {
    let (raw, quoted) = match text.strip_prefix(['r', 'R']) {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    let triple = quoted.len() >= 6 && (quoted.starts_with("'''") || quoted.starts_with("\"\"\""));
    let quotes = if triple { 3 } else { 1 };
    let inner = quoted
        .get(quotes..quoted.len() - quotes)
        .ok_or(WRONG)?
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    if raw || !inner.contains('\\') {
        return Ok(inner.into_bytes());
    }
    let mut out = Vec::with_capacity(inner.len());
    let mut rest = inner.as_str();
    while let Some(at) = rest.find('\\') {
        out.extend_from_slice(&rest.as_bytes()[..at]);
        let after = &rest[at + 1..];
        let kind = after.chars().next().ok_or(WRONG)?;
        let simple = match kind {
            'a' => 7,
            'b' => 8,
            'f' => 12,
            'n' => b'\n',
            'r' => b'\r',
            't' => b'\t',
            'v' => 11,
            '\\' | '\'' | '"' | '`' | '?' => kind as u8,
            _ => 0,
        };
        if simple != 0 {
            out.push(simple);
            rest = &after[1..];
            continue;
        }
        let (skip, length, radix) = match kind {
            'x' | 'X' => (1, 2, 16),
            'u' if !binary => (1, 4, 16),
            'U' if !binary => (1, 8, 16),
            '0'..='3' => (0, 3, 8),
            _ => return Err(WRONG),
        };
        let digits = after.get(skip..skip + length).ok_or(WRONG)?;
        let code = u32::from_str_radix(digits, radix).map_err(|_| WRONG)?;
        if binary {
            out.push(code as u8);
        } else {
            let character = char::from_u32(code).ok_or("invalid unicode code point")?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
        rest = &after[skip + length..];
    }
    out.extend_from_slice(rest.as_bytes());
    Ok(out)
}
