//! What is wrong between the Services and the claims on what they hold.

use std::collections::HashMap;

/// A Service with what it holds.
#[derive(Debug, Default, PartialEq)]
pub struct Holder {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub revision: i64,
    pub things: Vec<String>,
}

/// A thing that is somebody's. Nobody is named by empty names.
#[derive(Debug, PartialEq)]
pub struct Claim {
    pub thing: String,
    pub namespace: String,
    pub name: String,
    pub revision: i64,
}

#[derive(Debug, PartialEq)]
pub enum Mistake<'a> {
    /// A Service holds what no Service can have.
    Outside { holder: &'a Holder, thing: &'a str },
    /// The Service holds what another one has, too.
    Twice { holder: &'a Holder, thing: &'a str },
    /// The claim is missing or, where there is one, is for somebody who does not hold the thing.
    Unclaimed {
        holder: &'a Holder,
        thing: &'a str,
        claim: Option<&'a Claim>,
    },
    /// Nobody holds the thing; `owner` is the Service that the claim names, if there is one.
    Leaked {
        claim: &'a Claim,
        owner: Option<&'a Holder>,
    },
}

pub fn mistakes<'a>(
    holders: &'a [Holder],
    claims: &'a [Claim],
    fits: impl Fn(&str) -> bool,
) -> Vec<Mistake<'a>> {
    let services: HashMap<(&str, &str), &Holder> = holders
        .iter()
        .map(|holder| ((holder.namespace.as_str(), holder.name.as_str()), holder))
        .collect();
    let owner = |claim: &'a Claim| {
        services
            .get(&(claim.namespace.as_str(), claim.name.as_str()))
            .copied()
    };
    let known: HashMap<&str, &Claim> = claims
        .iter()
        .map(|claim| (claim.thing.as_str(), claim))
        .collect();
    let mut owners: HashMap<&str, &Holder> = claims
        .iter()
        .filter_map(|claim| Some((claim.thing.as_str(), owner(claim)?)))
        .filter(|(thing, owner)| owner.things.iter().any(|held| held == thing))
        .collect();

    let mut found = Vec::new();
    for holder in holders {
        for thing in &holder.things {
            if !fits(thing) {
                found.push(Mistake::Outside { holder, thing });
                continue;
            }
            match owners.get(thing.as_str()) {
                Some(owner) if std::ptr::eq(*owner, holder) => {}
                Some(_) => found.push(Mistake::Twice { holder, thing }),
                None => {
                    owners.insert(thing, holder);
                    found.push(Mistake::Unclaimed {
                        holder,
                        thing,
                        claim: known.get(thing.as_str()).copied(),
                    });
                }
            }
        }
    }
    let leaked = claims
        .iter()
        .filter(|claim| !owners.contains_key(claim.thing.as_str()));
    found.extend(leaked.map(|claim| Mistake::Leaked {
        claim,
        owner: owner(claim),
    }));
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(name: &str, things: &[&str]) -> Holder {
        let things = things.iter().map(|thing| (*thing).to_owned()).collect();
        Holder {
            namespace: "n".into(),
            name: name.into(),
            things,
            ..Holder::default()
        }
    }

    fn claim(thing: &str, name: &str) -> Claim {
        Claim {
            thing: thing.into(),
            namespace: "n".into(),
            name: name.into(),
            revision: 1,
        }
    }

    #[test]
    fn all_is_well_where_each_has_its_own() {
        let holders = [holder("a", &["1", "2"]), holder("b", &["3"])];
        let claims = [claim("1", "a"), claim("2", "a"), claim("3", "b")];
        assert_eq!(mistakes(&holders, &claims, |_| true), []);
    }

    #[test]
    fn each_mistake_is_found_once() {
        let holders = [
            holder("a", &["1"]),
            holder("b", &["1", "2", "9"]),
            holder("c", &["3"]),
            holder("d", &["3"]),
        ];
        let claims = [
            claim("1", "b"),
            claim("2", "gone"),
            claim("4", "a"),
            claim("5", "gone"),
        ];
        let [a, b, c, d] = &holders;
        assert_eq!(
            mistakes(&holders, &claims, |thing| thing != "9"),
            [
                Mistake::Twice {
                    holder: a,
                    thing: "1"
                },
                Mistake::Unclaimed {
                    holder: b,
                    thing: "2",
                    claim: Some(&claims[1])
                },
                Mistake::Outside {
                    holder: b,
                    thing: "9"
                },
                Mistake::Unclaimed {
                    holder: c,
                    thing: "3",
                    claim: None
                },
                Mistake::Twice {
                    holder: d,
                    thing: "3"
                },
                Mistake::Leaked {
                    claim: &claims[2],
                    owner: Some(a)
                },
                Mistake::Leaked {
                    claim: &claims[3],
                    owner: None
                },
            ]
        );
    }
}
