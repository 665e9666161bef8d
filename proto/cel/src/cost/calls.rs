//! Bounds for the cost of a call, and for the size of what it gives.

use super::estimate::Estimator;
use super::{AUTHORIZATION, CHARACTER, LIST, PATTERN, Range};
use crate::library::Overload;
use crate::syntax::tree::{Call, Expression, Kind, Literal};
use crate::types::{Constructor, Type};

const ONE: Range = Range::exactly(1);
/// Bytes of an IP address.
const ADDRESS: Range = Range { min: 4, max: 16 };
/// The longest pattern behind a named format, as Kubernetes counts it.
const FORMAT: f64 = 128.0;

/// The bounds of a cost, and of the size of what is made if that is known.
type Estimate = (Range, Option<Range>);

impl Estimator<'_> {
    /// The call's own cost and that of its arguments, if it means this overload.
    pub(super) fn function(
        &mut self,
        node: &Expression,
        call: &Call,
        called: &Overload,
        target: Option<&Expression>,
        costs: &[Range],
    ) -> Estimate {
        let sum = costs
            .iter()
            .fold(Range::exactly(0), |sum, cost| sum.plus(*cost));
        let (arguments, overload) = (&call.arguments, called.id);
        if let Some((own, size)) = self
            .of_lists(overload, target, arguments)
            .or_else(|| self.of_library(called.name, overload, target, arguments))
        {
            return (own.plus(sum), size);
        }
        let size = |at: usize| {
            arguments
                .get(at)
                .map_or(Range::UNKNOWN, |argument| self.size_or_unknown(argument))
        };
        let of_target = || target.map_or(Range::UNKNOWN, |target| self.size_or_unknown(target));
        let (own, made) = match overload {
            "string_format" => (of_target().scale(CHARACTER), None),
            "string_to_bytes" => (
                size(0).scale(CHARACTER),
                Some(Range {
                    min: size(0).min,
                    max: size(0).max.saturating_mul(4),
                }),
            ),
            "bytes_to_string" => (
                size(0).scale(CHARACTER),
                Some(Range {
                    min: size(0).min / 4,
                    max: size(0).max,
                }),
            ),
            "strings_quote" => {
                let made = Range {
                    min: size(0).min.saturating_add(2),
                    max: size(0).max.saturating_mul(2).saturating_add(2),
                };
                (size(0).scale(CHARACTER), Some(made))
            }
            "starts_with_string" | "ends_with_string" => (size(0).scale(CHARACTER), None),
            "in_list" => (size(1), None),
            "matches_string" => (
                of_target()
                    .plus(ONE)
                    .scale(CHARACTER)
                    .multiply(size(0).scale(PATTERN)),
                None,
            ),
            "contains_string" => (
                of_target()
                    .scale(CHARACTER)
                    .multiply(size(0).scale(CHARACTER)),
                None,
            ),
            // The second term may never be looked at.
            "logical_or" | "logical_and" => {
                return (
                    Range {
                        min: costs[0].min,
                        max: sum.max,
                    },
                    None,
                );
            }
            "conditional" => {
                let made = size(1).union(size(2));
                let entries = (
                    self.entries_of(&arguments[1]),
                    self.entries_of(&arguments[2]),
                );
                self.set_entries(node, entries.0, entries.1);
                return (costs[0].plus(costs[1].union(costs[2])), Some(made));
            }
            "add_string" | "add_bytes" | "add_list" => {
                let made = size(0).plus(size(1));
                let entries = (
                    self.entries_of(&arguments[0]),
                    self.entries_of(&arguments[1]),
                );
                self.set_entries(node, entries.0, entries.1);
                (
                    if overload == "add_list" {
                        ONE
                    } else {
                        made.scale(CHARACTER)
                    },
                    Some(made),
                )
            }
            _ if is_comparison(overload) => {
                let max = size(0).max.min(size(1).max);
                (
                    Range {
                        min: u64::from(max > 0),
                        max,
                    }
                    .scale(CHARACTER),
                    None,
                )
            }
            _ => (ONE, None),
        };
        (own.plus(sum), made)
    }

    /// The functions of the libraries of lists and sets.
    fn of_lists(
        &self,
        overload: &str,
        target: Option<&Expression>,
        arguments: &[Expression],
    ) -> Option<Estimate> {
        let size = |node: &Expression| self.size_or_unknown(node);
        let constant = |node: &Expression, otherwise: u64| match &node.kind {
            Kind::Literal(Literal::Int(value)) => u64::try_from(*value).unwrap_or_default(),
            _ => otherwise,
        };
        let made = |factor: f64, length: Range| {
            Some((
                length.scale(factor).plus(ONE).plus(Range::exactly(LIST)),
                Some(length),
            ))
        };
        let pairs = |node: &Expression, factor: f64| made(factor, size(node).multiply(size(node)));
        let text = if overload.starts_with("list_string") || overload.starts_with("list_bytes") {
            CHARACTER
        } else {
            0.0
        };
        match overload {
            "list_sets_contains_list" | "list_sets_intersects_list" => Some((
                size(&arguments[0]).multiply(size(&arguments[1])).plus(ONE),
                None,
            )),
            "list_sets_equivalent_list" => Some((
                size(&arguments[0])
                    .multiply(size(&arguments[1]))
                    .scale(2.0)
                    .plus(ONE),
                None,
            )),
            "list_slice" => {
                let end = constant(&arguments[1], size(target?).max);
                made(
                    1.0,
                    Range::exactly(end.saturating_sub(constant(&arguments[0], 0))),
                )
            }
            "lists_range" => made(1.0, Range::exactly(constant(&arguments[0], u64::MAX))),
            "list_reverse" => made(1.0, size(target?)),
            "list_flatten" | "list_flatten_int" => {
                let depth = arguments
                    .first()
                    .map_or(1, |depth| constant(depth, u64::MAX));
                made(depth as f64, size(target?))
            }
            "list_distinct" => pairs(target?, 2.0),
            _ if overload.ends_with("_sort") => pairs(target?, 2.0 + text),
            _ if overload.ends_with("_sortByAssociatedKeys") => pairs(&arguments[0], 2.0 + text),
            _ => None,
        }
    }

    /// The functions of Kubernetes' libraries, and those that it counts in its own way.
    fn of_library(
        &self,
        function: &str,
        overload: &str,
        target: Option<&Expression>,
        arguments: &[Expression],
    ) -> Option<Estimate> {
        let first = || {
            arguments
                .first()
                .map_or(Range::UNKNOWN, |argument| self.size_or_unknown(argument))
        };
        let of_target = || target.map(|target| self.size_or_unknown(target));
        let text = |factor: f64| Some((first().scale(factor * CHARACTER), None));
        Some(match function {
            "check" => (Range::exactly(AUTHORIZATION), None),
            "serviceAccount"
            | "path"
            | "group"
            | "resource"
            | "subresource"
            | "namespace"
            | "name"
            | "allowed"
            | "reason"
            | "error"
            | "errored"
            | "masked"
            | "prefixLength"
            | "family"
            | "isUnspecified"
            | "isLoopback"
            | "isLinkLocalMulticast"
            | "isLinkLocalUnicast"
            | "isGlobalUnicast"
            | "format.named"
            | "sign"
            | "asInteger"
            | "isInteger"
            | "asApproximateFloat"
            | "isGreaterThan"
            | "isLessThan"
            | "compareTo"
            | "add"
            | "sub"
            | "major"
            | "minor"
            | "patch"
            | "getScheme"
            | "getHostname"
            | "getHost"
            | "getPort"
            | "getEscapedPath"
            | "getQuery" => (ONE, None),
            "fieldSelector" | "labelSelector" => {
                let parts = first().scale(0.5).scale(50.0);
                (
                    Range::exactly(LIST)
                        .plus(first().scale(CHARACTER))
                        .plus(parts),
                    None,
                )
            }
            "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => {
                (self.each(target?), None)
            }
            "url" | "jsonpatch.escapeKey" => (first().scale(CHARACTER), Some(first())),
            "lowerAscii" | "upperAscii" | "substring" | "trim" => {
                (of_target()?.scale(CHARACTER), of_target())
            }
            "replace" => {
                let made = replaced(of_target()?, first(), self.size_or_unknown(&arguments[1]));
                (of_target()?.scale(2.0 * CHARACTER), Some(made))
            }
            "split" => {
                let max = match arguments.get(1).map(|most| &most.kind) {
                    Some(Kind::Literal(Literal::Int(most))) => *most as u64,
                    _ => of_target()?.max,
                };
                (
                    of_target()?.scale(2.0 * CHARACTER),
                    Some(Range { min: 0, max }),
                )
            }
            "join" => {
                let length = of_target()?;
                let elements = length.multiply(self.element_size(target?));
                let separators = Range {
                    min: length.min.saturating_sub(1),
                    max: length.max.saturating_sub(1),
                };
                let made = if arguments.is_empty() {
                    elements
                } else {
                    elements.plus(first().multiply(separators))
                };
                (made.scale(CHARACTER), Some(made))
            }
            "find" | "findAll" => {
                let cost = of_target()?
                    .plus(ONE)
                    .scale(CHARACTER)
                    .multiply(first().scale(PATTERN));
                (
                    cost,
                    Some(Range {
                        min: 0,
                        max: of_target()?.max,
                    }),
                )
            }
            "ip" if overload == "cidr_ip" => (ONE, None),
            "cidr" | "isIP" | "isCIDR" | "ip" | "quantity" | "isQuantity" | "semver"
            | "isSemver" => return text(1.0),
            "ip.isCanonical" => return text(2.0),
            "containsIP" | "containsCIDR" => {
                let mut cost = ADDRESS.plus(ADDRESS).scale(CHARACTER);
                if function == "containsCIDR" {
                    cost = cost.plus(ADDRESS.scale(CHARACTER)).plus(ONE);
                }
                let read = matches!(
                    overload,
                    "cidr_contains_ip_string" | "cidr_contains_cidr_string"
                );
                (
                    if read {
                        cost.plus(first().scale(CHARACTER))
                    } else {
                        cost
                    },
                    None,
                )
            }
            "validate" => (first().scale(CHARACTER).scale(FORMAT * PATTERN), None),
            "_==_" => return self.same_library_type(arguments),
            _ => return None,
        })
    }

    /// Values of the libraries' types are compared at once.
    fn same_library_type(&self, arguments: &[Expression]) -> Option<Estimate> {
        let (Type::Named(one), Type::Named(other)) = (
            self.checked.of(&arguments[0]),
            self.checked.of(&arguments[1]),
        ) else {
            return None;
        };
        if one != other {
            return None;
        }
        let max = match *one {
            "kubernetes.NamedFormat" => 64,
            "kubernetes.URL" => self.size(&arguments[1]).map_or(1, |size| size.max),
            _ => return Some((ONE, None)),
        };
        Some((Range { min: 1, max }.scale(CHARACTER), None))
    }

    /// A pass over each element of a list, or at each character of text.
    fn each(&self, target: &Expression) -> Range {
        let length = self.size_or_unknown(target);
        match self.checked.of(target).generic(Constructor::List) {
            None => length.scale(CHARACTER),
            Some([Type::String | Type::Bytes]) => {
                length.multiply(ONE.plus(self.element_size(target).scale(CHARACTER)))
            }
            Some(_) => length,
        }
    }

    fn element_size(&self, list: &Expression) -> Range {
        let mut path = self.path(list);
        path.push("@items".into());
        self.size_at(&path).unwrap_or(Range::UNKNOWN)
    }
}

fn is_comparison(overload: &str) -> bool {
    matches!(
        overload,
        "equals"
            | "not_equals"
            | "less_string"
            | "less_equals_string"
            | "greater_string"
            | "greater_equals_string"
            | "less_bytes"
            | "less_equals_bytes"
            | "greater_bytes"
            | "greater_equals_bytes"
    )
}

/// The length of a text in which each `old` became a `new`, by how long each of them is.
fn replaced(whole: Range, old: Range, new: Range) -> Range {
    let times = |whole: u64, part: u64| (whole as f64 / part as f64).ceil() as u64;
    let (most, kept) = match old.min {
        // Nothing is found before each character and at the end.
        0 => (whole.max.saturating_add(1), whole.max),
        part if new.max <= part => (0, whole.max),
        part => (times(whole.max, part), 0),
    };
    let (least, left) = match old.max {
        0 => (whole.min.saturating_add(1), whole.min),
        part if part <= new.min => (0, whole.min),
        part => (times(whole.min, part), 0),
    };
    Range {
        min: least,
        max: most,
    }
    .multiply(new)
    .plus(Range {
        min: left,
        max: kept,
    })
}
