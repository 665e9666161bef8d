//! A kind in other words: its objects are stored as those of another kind, and are the same
//! objects.

use serde_json::Value;

/// How `autoscaling/v1` speaks of what is stored as `autoscaling/v2`, and `events.k8s.io` of the
/// core group's events.
#[derive(Clone, Copy)]
pub struct Translation {
    /// Group and version of the kind that is stored. The resource is called the same.
    pub stored: (&'static str, &'static str),
    /// Metadata is the same on both sides, and so are `apiVersion` and `kind` left to the caller.
    pub from_stored: fn(Value) -> Value,
    pub to_stored: fn(Value) -> Value,
    /// What field selectors may name, with the name that it has in the stored kind.
    pub fields: &'static [(&'static str, &'static str)],
}

impl Translation {
    /// The field selector with the field names of the stored kind. Unknown ones stay, and that kind
    /// validates them.
    pub fn selector(&self, selector: &str) -> String {
        let mut translated = String::with_capacity(selector.len());
        let mut rest = selector;
        while !rest.is_empty() {
            let end = end_of_term(rest);
            let (term, tail) = rest.split_at(end);
            let name_end = term.find(['=', '!']).unwrap_or(term.len());
            let (name, condition) = term.split_at(name_end);
            let known = self.fields.iter().find(|(own, _)| *own == name);
            translated.push_str(known.map_or(name, |(_, stored)| stored));
            translated.push_str(condition);
            rest = tail;
            if let Some(tail) = rest.strip_prefix(',') {
                translated.push(',');
                rest = tail;
            }
        }
        translated
    }
}

/// Up to the next comma that no backslash takes for a value.
fn end_of_term(text: &str) -> usize {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        match character {
            ',' if !is_escaped => return index,
            '\\' => is_escaped = !is_escaped,
            _ => is_escaped = false,
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_translated_name_by_name() {
        let fields = &[
            ("regarding.name", "involvedObject.name"),
            ("note", "message"),
        ];
        let same = |value| value;
        let translation = Translation {
            stored: ("", "v1"),
            from_stored: same,
            to_stored: same,
            fields,
        };
        let table = [
            ("", ""),
            ("regarding.name=web", "involvedObject.name=web"),
            (
                r"note!=a\,note=b,regarding.name==c,type=Normal",
                r"message!=a\,note=b,involvedObject.name==c,type=Normal",
            ),
        ];
        for (selector, expected) in table {
            assert_eq!(translation.selector(selector), expected);
        }
    }
}
