//! YAML input, read as Kubernetes reads it (YAML 1.1, by the rules of `sigs.k8s.io/yaml`) into the
//! same values as JSON input.
//!
//! Aliases can make a large tree of a small document. So the document is first read into nodes that
//! aliases only point to, and each node knows how large it would become. It is expanded once it is
//! known to be within the limits.

mod mistakes;
mod scalar;
mod typed;

use std::collections::HashMap;
use std::io::{Chain, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};

use libyaml_safer::{Event, EventData, Parser, ScalarStyle};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::json::{Limits, MAX_DUPLICATES, ParseError, Parsed};

const MERGE_TAG: &str = "tag:yaml.org,2002:merge";

/// Reads one YAML document. Keys that are not strings become strings, as upstream's conversion to
/// JSON has it. A byte-order mark and empty documents before and after it are ignored.
pub fn parse_yaml(bytes: &[u8], limits: &Limits) -> Result<Parsed, ParseError> {
    let (nodes, Some(root)) = read(bytes, limits)? else {
        return Ok(Parsed {
            value: Value::Null,
            duplicates: Vec::new(),
        });
    };
    let mut duplicates = Vec::new();
    let value = Expansion {
        nodes: &nodes,
        as_spelled: false,
        overrides_are_duplicates: true,
        duplicates: &mut duplicates,
    }
    .node(root)?;
    Ok(Parsed { value, duplicates })
}

/// Reads a file into its type. A field without a value counts as absent, and of a key that is given
/// twice the last value counts. Where the type has a string, a number or `yes` is taken as it is
/// spelled: `cpu: 0.50`, `args: [sleep, 60]`.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8], limits: &Limits) -> Result<T, ParseError> {
    into_type(bytes, limits, &mut Vec::new())
}

/// The same, but a key that is given twice is an error.
pub fn from_slice_strict<T: DeserializeOwned>(
    bytes: &[u8],
    limits: &Limits,
) -> Result<T, ParseError> {
    let mut duplicates = Vec::new();
    let read = into_type(bytes, limits, &mut duplicates);
    duplicates
        .first()
        .map_or(read, |duplicate| Err(syntax(duplicate)))
}

fn into_type<T: DeserializeOwned>(
    bytes: &[u8],
    limits: &Limits,
    duplicates: &mut Vec<String>,
) -> Result<T, ParseError> {
    let (value, spelled) = both_ways(bytes, limits, duplicates)?;
    let read = T::deserialize(typed::Spelled {
        value: &value,
        spelled: &spelled,
    });
    read.map_err(|error| ParseError::Syntax(error.to_string()))
}

/// The document, and the same with every scalar as a string.
fn both_ways(
    bytes: &[u8],
    limits: &Limits,
    duplicates: &mut Vec<String>,
) -> Result<(Value, Value), ParseError> {
    let (nodes, Some(root)) = read(bytes, limits)? else {
        return Ok((Value::Null, Value::Null));
    };
    let mut expansion = Expansion {
        nodes: &nodes,
        as_spelled: false,
        overrides_are_duplicates: false,
        duplicates,
    };
    let value = expansion.node(root)?;
    expansion.as_spelled = true;
    Ok((value, expansion.node(root)?))
}

/// All nodes, and the root unless the document is empty.
fn read(bytes: &[u8], limits: &Limits) -> Result<(Vec<Node>, Option<usize>), ParseError> {
    if bytes.len() > limits.bytes {
        return Err(ParseError::TooLarge {
            bytes: bytes.len(),
            limit: limits.bytes,
        });
    }
    // The parser's own decoder panics at some incomplete characters.
    let text = crate::text::decode(bytes).map_err(syntax)?;
    let bytes = text.as_bytes();
    let added = AddedBreak::to(bytes);
    let mut parser = Parser::new();
    parser.set_input(bytes.chain(if added.is_some() { &b"\n"[..] } else { b"" }));
    let (nodes, anchors, total) = Default::default();
    let mut reader = Reader {
        text: &text,
        parser,
        added,
        limits,
        nodes,
        anchors,
        total,
    };
    let root = reader.only_document()?;
    Ok((reader.nodes, root))
}

fn syntax(problem: impl std::fmt::Display) -> ParseError {
    ParseError::Syntax(format!("error converting YAML to JSON: yaml: {problem}"))
}

/// libyaml-safer 0.3 panics where the input ends inside a line of a block scalar. So input without
/// a last line break gets one, which is then taken off that scalar.
struct AddedBreak {
    offset: u64,
    is_after_text: bool,
}

impl AddedBreak {
    fn to(bytes: &[u8]) -> Option<Self> {
        let last_line = bytes.rsplit(|byte| matches!(byte, b'\n' | b'\r')).next()?;
        (!last_line.is_empty()).then(|| Self {
            offset: bytes.len() as u64,
            is_after_text: last_line.iter().any(|byte| *byte != b' '),
        })
    }

    fn take_off(&self, block_scalar: &mut String, end: u64) {
        let Some(rest) = block_scalar
            .strip_suffix('\n')
            .filter(|_| end > self.offset)
        else {
            return;
        };
        // A last line of mere indentation is in the scalar only if that keeps its blank lines.
        if self.is_after_text || rest.trim_end_matches(' ').ends_with('\n') {
            block_scalar.pop();
        }
    }
}

/// What a node comes to with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    text_bytes: usize,
}

struct Node {
    content: Content,
    line: u64,
    size: Size,
    /// Levels of lists and maps, itself included.
    height: usize,
}

/// Children are indexes of nodes.
enum Content {
    /// With its spelling, if it is no string.
    Scalar(Value, Option<String>),
    /// The key `<<`.
    Merge,
    List(Vec<usize>),
    /// Keys and values in turns.
    Map(Vec<usize>),
}

struct Reader<'a> {
    text: &'a str,
    parser: Parser<Chain<&'a [u8], &'a [u8]>>,
    added: Option<AddedBreak>,
    limits: &'a Limits,
    nodes: Vec<Node>,
    anchors: HashMap<String, usize>,
    total: Size,
}

impl Reader<'_> {
    fn event(&mut self) -> Result<Event, ParseError> {
        // The parser panics at a comma right after a tag, as in `[!a,b]`. It is not used again
        // after an error.
        let event = catch_unwind(AssertUnwindSafe(|| self.parser.parse()));
        event
            .map_err(|_| syntax("did not find expected whitespace or line break"))?
            .map_err(|error| match error.problem_mark() {
                Some(mark) => {
                    let cause = mistakes::cause(self.text, mark.index as usize);
                    let cause = cause.map(|cause| format!("; {cause}")).unwrap_or_default();
                    syntax(format_args!(
                        "line {}: {}{cause}",
                        mark.line + 1,
                        error.problem()
                    ))
                }
                None => syntax(error.problem()),
            })
    }

    /// None: all documents are empty.
    fn only_document(&mut self) -> Result<Option<usize>, ParseError> {
        let mut found = None;
        loop {
            let event = self.event()?;
            match event.data {
                EventData::StreamEnd => return Ok(found),
                EventData::StreamStart { .. }
                | EventData::DocumentStart { .. }
                | EventData::DocumentEnd { .. } => {}
                _ => {
                    let line = event.start_mark.line + 1;
                    let root = self.node(event, 0)?;
                    let is_empty =
                        matches!(self.nodes[root].content, Content::Scalar(Value::Null, _));
                    if !is_empty && found.replace(root).is_some() {
                        return Err(syntax(format_args!(
                            "line {line}: expected one document, but found another"
                        )));
                    }
                }
            }
        }
    }

    /// Reads the node that begins with the event, below `depth` lists and maps.
    fn node(&mut self, event: Event, depth: usize) -> Result<usize, ParseError> {
        let (before, line) = (self.total, event.start_mark.line + 1);
        let (anchor, content) = match event.data {
            EventData::Alias { anchor } => return self.alias(&anchor, line, depth),
            EventData::Scalar {
                anchor,
                tag,
                mut value,
                style,
                ..
            } => {
                if let (Some(added), ScalarStyle::Literal | ScalarStyle::Folded) =
                    (&self.added, style)
                {
                    added.take_off(&mut value, event.end_mark.index);
                }
                self.count(Size {
                    values: 1,
                    text_bytes: value.len(),
                })?;
                let is_plain = style == ScalarStyle::Plain;
                let is_merge =
                    value == "<<" && tag.as_deref().map_or(is_plain, |tag| tag == MERGE_TAG);
                let in_line = |problem| syntax(format_args!("line {line}: {problem}"));
                let content = match is_merge {
                    true => Content::Merge,
                    false => {
                        match scalar::resolve(&value, tag.as_deref(), is_plain).map_err(in_line)? {
                            Some(resolved) => {
                                let spelling = (!resolved.is_string()).then_some(value);
                                Content::Scalar(resolved, spelling)
                            }
                            None => Content::Scalar(value.into(), None),
                        }
                    }
                };
                (anchor, content)
            }
            EventData::SequenceStart { anchor, .. } => {
                (anchor, Content::List(self.children(depth + 1)?))
            }
            EventData::MappingStart { anchor, .. } => {
                (anchor, Content::Map(self.children(depth + 1)?))
            }
            _ => {
                return Err(syntax(format_args!(
                    "line {line}: did not find expected node content"
                )));
            }
        };
        let height = match &content {
            Content::List(children) | Content::Map(children) => {
                1 + children
                    .iter()
                    .map(|child| self.nodes[*child].height)
                    .max()
                    .unwrap_or(0)
            }
            Content::Scalar(..) | Content::Merge => 0,
        };
        let size = Size {
            values: self.total.values - before.values,
            text_bytes: self.total.text_bytes - before.text_bytes,
        };
        self.nodes.push(Node {
            content,
            line,
            size,
            height,
        });
        let index = self.nodes.len() - 1;
        self.anchors.extend(anchor.map(|anchor| (anchor, index)));
        Ok(index)
    }

    fn children(&mut self, depth: usize) -> Result<Vec<usize>, ParseError> {
        if depth > self.limits.depth {
            return Err(ParseError::TooDeep);
        }
        self.count(Size {
            values: 1,
            text_bytes: 0,
        })?;
        let mut children = Vec::new();
        loop {
            let event = self.event()?;
            if matches!(event.data, EventData::SequenceEnd | EventData::MappingEnd) {
                return Ok(children);
            }
            children.push(self.node(event, depth)?);
        }
    }

    /// An anchor is known once its node has ended, so no node contains itself. Unlike upstream's,
    /// the error does not name it: mostly it is a password that begins with an asterisk.
    fn alias(&mut self, anchor: &str, line: u64, depth: usize) -> Result<usize, ParseError> {
        let unknown = || {
            syntax(format_args!(
                "line {line}: unknown anchor referenced; quote a value that begins with *"
            ))
        };
        let index = *self.anchors.get(anchor).ok_or_else(unknown)?;
        if depth + self.nodes[index].height > self.limits.depth {
            return Err(ParseError::TooDeep);
        }
        self.count(self.nodes[index].size)?;
        if self.total.text_bytes > self.limits.bytes {
            return Err(syntax("document contains excessive aliasing"));
        }
        Ok(index)
    }

    fn count(&mut self, more: Size) -> Result<(), ParseError> {
        self.total.values += more.values;
        self.total.text_bytes += more.text_bytes;
        match self.total.values > self.limits.values {
            true => Err(ParseError::TooManyValues {
                limit: self.limits.values,
            }),
            false => Ok(()),
        }
    }
}

struct Expansion<'a> {
    nodes: &'a [Node],
    as_spelled: bool,
    /// Upstream's strict reading of request bodies also counts a key that replaces a merged one.
    overrides_are_duplicates: bool,
    duplicates: &'a mut Vec<String>,
}

impl Expansion<'_> {
    fn node(&mut self, index: usize) -> Result<Value, ParseError> {
        match &self.nodes[index].content {
            Content::Scalar(_, Some(spelling)) if self.as_spelled => Ok(spelling.as_str().into()),
            Content::Scalar(value, _) => Ok(value.clone()),
            Content::Merge => Ok("<<".into()),
            Content::List(items) => items.iter().map(|item| self.node(*item)).collect(),
            Content::Map(_) => {
                let mut map = Map::new();
                self.fill(index, &mut map, true)?;
                Ok(Value::Object(map))
            }
        }
    }

    /// Sets the entries of a map node in their order. As upstream, a merge replaces what stands
    /// before it.
    fn fill(
        &mut self,
        index: usize,
        map: &mut Map<String, Value>,
        is_own: bool,
    ) -> Result<(), ParseError> {
        let nodes = self.nodes;
        let Content::Map(children) = &nodes[index].content else {
            return Err(syntax(
                "map merge requires map or sequence of maps as the value",
            ));
        };
        let mut has_merge = !is_own;
        for [key, value] in children.as_chunks().0 {
            let key = match (&nodes[*key].content, &nodes[*value].content) {
                (Content::Merge, merged) => {
                    let merged = if let Content::List(all) = merged {
                        all
                    } else {
                        std::slice::from_ref(value)
                    };
                    // The first of several wins.
                    merged
                        .iter()
                        .rev()
                        .try_for_each(|one| self.fill(*one, map, false))?;
                    has_merge = true;
                    continue;
                }
                (Content::Scalar(Value::String(text), _), _) => text.clone(),
                (Content::Scalar(other, _), _) => other.to_string(),
                _ => {
                    return Err(syntax(format_args!(
                        "line {}: a key is a list or a map",
                        nodes[*key].line
                    )));
                }
            };
            let counts = self.overrides_are_duplicates || !has_merge;
            if counts && map.contains_key(&key) && self.duplicates.len() < MAX_DUPLICATES {
                self.duplicates.push(format!(
                    "line {}: key {key:?} already set in map",
                    nodes[*value].line
                ));
            }
            map.insert(key, self.node(*value)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<Parsed, ParseError> {
        parse_yaml(text.as_bytes(), &Limits::default())
    }

    #[test]
    fn an_error_names_the_line_and_not_the_value() {
        for value in [
            "*hunter2",
            "!!int hunter2",
            "!!binary hunter2!",
            "@hunter2",
            "\"hunter2\\q\"",
            "|hunter2",
        ] {
            let error = parse(&format!("a: 1\npassword: {value}\n"))
                .expect_err(value)
                .to_string();
            assert!(
                error.contains("line 2") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn yaml_reads_as_json_does() {
        let parsed = parse("a: 1\nb: [x, 'y', true, 1.5]\nc: {d: null, 80: http}\ne: ~\n").unwrap();
        assert_eq!(
            parsed.value,
            json!({"a": 1, "b": ["x", "y", true, 1.5], "c": {"d": null, "80": "http"}, "e": null})
        );
        assert_eq!(
            parse("x:\n  a: 1\n  a: 2\n").unwrap().duplicates,
            [r#"line 3: key "a" already set in map"#]
        );
        assert!(matches!(parse("a: ["), Err(ParseError::Syntax(_))));
        assert!(matches!(parse("a: .nan"), Err(ParseError::Syntax(_))));
        let shared = parse("a: &x {k: 1}\nb: *x\n").unwrap();
        assert_eq!(shared.value["b"], json!({"k": 1}));
    }

    #[test]
    fn merge_keys_are_followed() {
        let text =
            "a: &a {k: 1, l: 1}\nb: &b {k: 2, m: 2}\nc: {<<: [*a, *b], l: 3}\nd: {'<<': <<}\n";
        let value = parse(text).unwrap().value;
        assert_eq!(
            (&value["c"], &value["d"]),
            (&json!({"k": 1, "l": 3, "m": 2}), &json!({"<<": "<<"}))
        );
        assert!(parse("a: {<<: 1}").is_err());
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        for text in [
            "\u{feff}a: 1\n",
            "---\na: 1\n---\n",
            "# why\r\n---\r\n---\r\na: 1\r\n\r\n",
            "a: 1\n...\n",
        ] {
            assert_eq!(parse(text).unwrap().value, json!({"a": 1}), "{text:?}");
        }
        assert_eq!(parse("# nothing\n").unwrap().value, Value::Null);
        assert!(
            parse("a: 1\n---\nb: 2\n")
                .unwrap_err()
                .to_string()
                .contains("line 3: expected one document")
        );
    }

    #[test]
    fn a_type_gets_its_strings_as_they_are_spelled() {
        #[derive(Debug, Default, PartialEq, serde::Deserialize)]
        #[serde(default)]
        struct File {
            mode: u32,
            on_top: Option<bool>,
            args: Vec<String>,
            more: Vec<File>,
        }
        let read = |text: &str| from_slice_strict::<File>(text.as_bytes(), &Limits::default());
        let args = ["sleep", "0.50", "yes", "0440"].map(str::to_owned).to_vec();
        let file = read(
            "\u{feff}mode: 0440\r\non_top: yes\r\nargs: [sleep, 0.50, yes, 0440]\r\nmore:\r\n---\r\n",
        );
        assert_eq!(
            file,
            Ok(File {
                mode: 0o440,
                on_top: Some(true),
                args,
                more: Vec::new()
            })
        );
        assert_eq!(
            read("more: [&a {mode: 1}, {<<: *a, mode: 2}]")
                .unwrap()
                .more[1]
                .mode,
            2
        );
        assert!(
            read("mode: 1\nmode: 2")
                .unwrap_err()
                .to_string()
                .ends_with(r#"line 2: key "mode" already set in map"#)
        );
        assert_eq!(
            from_slice::<File>(b"mode: 1\nmode: 2", &Limits::default())
                .unwrap()
                .mode,
            2
        );
        assert!(read("mode: x").is_err() && read("args: [[]]").is_err());
    }

    #[test]
    fn a_block_scalar_may_end_without_a_line_break() {
        for (text, expected) in [
            ("a: |\n  x\n  é", "x\né"),
            ("\u{feff}a: >\r\n  x\r\n  y", "x y"),
            ("a: |-\n  x", "x"),
            ("a: |+\n  x\n\n  y", "x\n\ny"),
            ("a: |\n  x\n  ", "x\n"),
            ("a: |+\n  x\n  ", "x\n"),
            ("a: |\n  x\n   ", "x\n "),
            ("a: |\n  x\n#", "x\n"),
            ("a: |\n  x\nb: 1", "x\n"),
            ("a: |", ""),
        ] {
            assert_eq!(parse(text).unwrap().value["a"], expected, "{text:?}");
        }
    }

    #[test]
    fn what_the_parser_panics_at_is_a_syntax_error() {
        for text in ["a: [!a,b]", "a: \"x\\"] {
            assert!(
                matches!(parse(text), Err(ParseError::Syntax(_))),
                "{text:?}"
            );
        }
    }

    #[test]
    fn utf_16_is_read_and_incomplete_characters_are_errors() {
        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes: Vec<u8> = "\u{feff}a: |\r\n  é😀"
                .encode_utf16()
                .flat_map(order)
                .collect();
            assert_eq!(
                parse_yaml(&bytes, &Limits::default()).unwrap().value,
                json!({"a": "é😀"})
            );
            for cut in 1..4 {
                let error = parse_yaml(&bytes[..bytes.len() - cut], &Limits::default())
                    .unwrap_err()
                    .to_string();
                assert!(
                    error.contains("UTF-16") || error.contains("surrogate"),
                    "{error}"
                );
            }
        }
        assert!(
            parse_yaml(b"a: \xc3", &Limits::default())
                .unwrap_err()
                .to_string()
                .contains("UTF-8")
        );
    }

    #[test]
    fn an_alias_bomb_is_refused() {
        let mut bomb = "a0: &a0 [x,x,x,x,x,x,x,x,x,x]\n".to_owned();
        for level in 1..9 {
            let one = format!("*a{}", level - 1);
            bomb.push_str(&format!(
                "a{level}: &a{level} [{}]\n",
                vec![one; 10].join(",")
            ));
        }
        assert!(parse(&bomb).is_err());
        let limits = Limits {
            values: 100,
            ..Limits::default()
        };
        assert_eq!(
            parse_yaml(bomb.as_bytes(), &limits),
            Err(ParseError::TooManyValues { limit: 100 })
        );
        let long_text = format!(
            "a: &a {}\nb: [{}]",
            "x".repeat(100_000),
            vec!["*a"; 3000].join(",")
        );
        assert!(
            parse(&long_text)
                .unwrap_err()
                .to_string()
                .ends_with("document contains excessive aliasing")
        );
        assert!(
            parse("a: &a [*a]")
                .unwrap_err()
                .to_string()
                .contains("line 1: unknown anchor referenced")
        );
    }

    #[test]
    fn depth_is_refused_where_it_begins_and_through_aliases() {
        // It has no end: a reader that looked at all of it first would report that instead.
        assert_eq!(parse(&"[".repeat(1_000_000)), Err(ParseError::TooDeep));
        let nested = |inner: &str| "[".repeat(100) + inner + &"]".repeat(100);
        assert_eq!(
            parse(&format!("a: &a {}\nb: {}", nested(""), nested("*a"))),
            Err(ParseError::TooDeep)
        );
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(text in r#"([\[\]{}:,&*!|>'"%#?<\\ \n\t-]|a|0|---){0,40}"#) {
            let _ = parse(&text);
        }
    }
}
