//! Label and field selectors, and the Common Expression Language.

use keelson_cel::{Environment, Schema, Scope, Value};
use keelson_objects::selector::{field, label};
use serde_json::json;

use crate::texts;

/// A selector that is written out again must mean the same: that is how it reaches webhooks and
/// extension API servers.
pub fn selectors(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    if let Ok(selector) = label::parse(text) {
        let written = selector.to_string();
        assert_eq!(
            label::parse(&written).map(|again| again.to_string()).ok(),
            Some(written),
            "{text:?}"
        );
    }
    if let Ok(selector) = field::parse(text)
        && let Some(name) = selector.required("metadata.name")
    {
        // A request is authorized for this name, so its selector must match no other.
        let other = format!("{name}x");
        assert!(!selector.matches(|_| Some(other.as_str())), "{text:?}");
    }
}

pub fn selector_seeds() -> Vec<Vec<u8>> {
    texts(&[
        "a.b/c=d,e!=f,!g,h in (i, j),k notin (),l>1,m<2,n",
        r"metadata.name==a\,b\=c\\,spec.nodeName!=",
    ])
}

pub fn cel(input: &[u8]) {
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    let Ok(program) = Environment::new().json("object", Schema::DYN).compile(text) else {
        return;
    };
    program.estimate();
    let object = json!({ "n": 3, "f": 1.5, "s": "héllo world", "l": [1, 2, 3], "m": { "a": ["x", "y"], "b": null } });
    drop(program.run(&Scope::new().with(Value::json(&object))));
}

pub fn cel_seeds() -> Vec<Vec<u8>> {
    texts(&[
        "object.l.all(x, x * 2 / 1 % 7 > -1) && has(object.m.a) ? object.l.map(x, x + 1).filter(x, x != 2)[0] : size(b'\\x00')",
        "object.s.substring(1, 4).split('l', 2).join('-').replace('é', 'e').lowerAscii().indexOf('e', 0) + object.s.charAt(1).size()",
        "'%s %d %.2f %x %e'.format([object.s, 1u, object.f, 255, 1.0]).matches('^h.+$') || object.s.findAll('[a-z]+', 2) == []",
        "timestamp('2026-01-02T03:04:05Z') + duration('1h30m') > timestamp(0) && timestamp(1).getDayOfWeek('+01:00') == 4",
        "quantity('1.5Gi').add(quantity('100m')).sub(1).isInteger() || url('https://a:1/b?c=d').getPort() == '1'",
        "cidr('10.0.0.0/8').containsIP(ip('10.0.0.1')) && semver('1.2.3-a').compareTo(semver('v1', true)) > 0",
        "object.?m.?c.orValue({1: [?optional.none()]}) == {} || sets.contains([1, 2], [1]) && lists.range(5).slice(1, 3).sum() == 3",
        "[[3, 1], [2]].flatten().sort().distinct().reverse().sortBy(x, -x).isSorted() || int('1') + int(2.5) == int(uint(3))",
        "object.m.transformMap(k, v, k).exists(k, v, format.dns1123Label().validate(v).hasValue())",
    ])
}
