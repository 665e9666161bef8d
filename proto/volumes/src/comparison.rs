//! Decides whether a volume is [outdated](crate::outdated), by the [lineages](crate::lineage) on
//! the disks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::image::{Report, with_slack};
use crate::lineage::{Lineage, Order};
use crate::moves::{ARRIVAL, Arrival};
use crate::outdated::{Held, Newer, Provenance, Remembered, Role, SURVEY, Survey};
use crate::retired::Owner;
use crate::standby::REPORT;
use crate::storage::sized::Shape;
use crate::table::Activity;
use crate::volume::{Volume, next_generation};

/// What the nodes have responded at one time.
#[derive(Default)]
pub struct Responses {
    pub copies: BTreeMap<String, Vec<Held>>,
    /// The names of the cluster's volumes.
    pub known: BTreeSet<String>,
    /// The nodes that are Ready, and are expected to respond soon.
    pub awaited: BTreeSet<String>,
    /// The nodes that are Ready and have not responded for long, as those of release 0.7.0 never
    /// do.
    pub given_up: BTreeSet<String>,
}

impl Responses {
    fn own_copy(&self, volume: &Volume) -> Option<&Held> {
        self.copies
            .get(&volume.node)?
            .iter()
            .find(|held| held.volume == volume.name && held.role == Role::Primary)
    }

    /// Returns the copies that compete for the place of a volume with this claim, whether they are
    /// newer or not. Standbys come last.
    fn rivals_of(&self, volume: &Volume, claim: Option<&Owner>) -> Vec<Newer> {
        let all = || {
            self.copies
                .iter()
                .flat_map(|(node, copies)| copies.iter().map(move |held| (node, held)))
        };
        let standby =
            all().find(|(node, held)| held.role == Role::Standby && held.is_in_use(node, volume));
        let mut others = Vec::from_iter(
            all().filter(|(node, held)| held.is_valid() && !held.is_in_use(node, volume)),
        );
        others.sort_by_key(|(_, held)| held.is_standby);
        let leads_standby = |held: &Held| match standby {
            Some((_, standby)) => {
                !held.is_standby && held.provenance.has_all_of(&standby.provenance)
            }
            // What was found stays true while the standby's node does not respond.
            None => volume
                .newer_copy()
                .is_some_and(|found| found.leads_standby && found.id == held.id),
        };
        let as_rival = |(node, held): (&String, &Held)| {
            Some(Newer {
                node: node.clone(),
                id: held.id.clone(),
                provenance: held.as_rival_of(volume, claim, &self.known)?,
                is_other_volume: held.volume != volume.name,
                leads_standby: leads_standby(held),
            })
        };
        others.into_iter().filter_map(as_rival).collect()
    }

    fn is_down(&self, node: &str) -> bool {
        !self.copies.contains_key(node)
            && !self.awaited.contains(node)
            && !self.given_up.contains(node)
    }
}

/// Returns what is to be remembered of a primary that has this copy, or none. The volume must have
/// been read before the copy.
pub fn remember(volume: &Volume, own: Option<&Provenance>) -> Option<Remembered> {
    let (generation, earlier) = (volume.generation(), volume.remembered());
    let Some(own) = own else {
        return earlier.map(|earlier| Remembered {
            is_missing: volume.pair.is_none(),
            ..earlier.clone()
        });
    };
    // A copy that a person has put in place by hand may have no lineage.
    let own = own.lineage.as_ref()?;
    let (lineage, is_lost) = match earlier.map(|earlier| &earlier.lineage) {
        Some(earlier) if own.is_behind(earlier) => (earlier, true),
        // Each update of a standby is a step, and the standby remembers those.
        Some(earlier) if volume.pair.is_some() && own.id() == earlier.id() => (earlier, false),
        _ => (own, false),
    };
    Some(Remembered {
        generation,
        lineage: lineage.clone(),
        is_lost,
        is_missing: false,
    })
}

impl Provenance {
    /// Returns true if this copy has all writes of the other one, and is of the same generation.
    fn has_all_of(&self, other: &Provenance) -> bool {
        let lineages = self.lineage.as_ref().zip(other.lineage.as_ref());
        self.generation == other.generation && lineages.is_some_and(|(own, it)| own.continues(it))
    }

    /// Returns true if this copy has writes that the other one lacks, and was not superseded by it.
    fn is_newer_than(&self, other: &Provenance) -> bool {
        match self
            .lineage
            .as_ref()
            .zip(other.lineage.as_ref())
            .map(|(own, it)| own.compare(it))
        {
            Some(Order::Same | Order::Ancestor) => false,
            Some(Order::Descendant | Order::Diverged) => self.generation >= other.generation,
            Some(Order::Unrelated) | None => self.generation > other.generation,
        }
    }
}

impl Held {
    /// Returns false for what no node of ours would send. The ID becomes part of a command, and the
    /// lineage of an annotation.
    pub fn is_valid(&self) -> bool {
        let is_plain =
            |id: &String| id.len() <= 16 && id.chars().all(|letter| letter.is_ascii_hexdigit());
        self.id.iter().all(is_plain) && self.provenance.lineage.iter().all(Lineage::is_valid)
    }

    /// Returns true if this copy on that node is the volume's primary or its standby, which changes
    /// all the time and compares itself.
    fn is_in_use(&self, node: &str, volume: &Volume) -> bool {
        match self.role {
            _ if self.volume != volume.name => false,
            Role::Primary => node == volume.node,
            Role::Standby if node == volume.node => {
                volume.explains_standby_at_home(self.provenance.generation)
            }
            Role::Standby => volume.standby() == Some(node),
            Role::Retired | Role::Departed(_) => false,
        }
    }

    /// Returns true if this is a note that the volume has gone to another node, where the
    /// controller is about to point it.
    fn is_departure_of(&self, volume: &Volume) -> bool {
        let is_same = matches!(&self.role, Role::Departed(uid) if *uid == volume.uid);
        is_same && self.volume == volume.name && self.provenance.generation > volume.generation()
    }

    /// Returns the provenance with which this copy competes for the volume's place, if it does.
    ///
    /// A claim may have been created again with another volume since the backup, as by a recovery
    /// or a restore of its data. That volume's creation counts as a generation, since those are
    /// times too.
    fn as_rival_of(
        &self,
        volume: &Volume,
        claim: Option<&Owner>,
        known: &BTreeSet<String>,
    ) -> Option<Provenance> {
        if matches!(self.role, Role::Departed(_)) {
            return None;
        }
        if self.volume == volume.name {
            // A copy that the volume has superseded counts again once the volume has lost its
            // writes.
            let lost = volume
                .remembered()
                .filter(|_| volume.has_lost_writes())
                .zip(self.provenance.lineage.as_ref());
            let counts_again = lost.is_some_and(|(lost, own)| lost.lineage.continues(own));
            let generation =
                self.provenance
                    .generation
                    .max(if counts_again { volume.generation() } else { 0 });
            return Some(Provenance {
                generation,
                ..self.provenance.clone()
            });
        }
        let (own, claim) = self
            .owner
            .as_ref()
            .zip(claim)
            .filter(|_| !known.contains(&self.volume))?;
        let is_later = (&own.namespace, &own.name) == (&claim.namespace, &claim.name)
            && own.since > claim.since;
        let created = own
            .since
            .filter(|_| is_later)?
            .unsigned_abs()
            .saturating_mul(1_000_000);
        Some(Provenance {
            generation: self.provenance.generation.max(created),
            ..self.provenance.clone()
        })
    }
}

/// Returns true if a node has a copy that has gone on from what the volume remembers, and that its
/// objects do not know. The store may then have gone back in time without a restore, and a survey
/// has to tell.
pub fn is_suspect(volume: &Volume, copies: &BTreeMap<String, Vec<Held>>) -> bool {
    let Some(remembered) = volume.remembered().filter(|_| !volume.is_outdated()) else {
        return false;
    };
    let has_gone_on = |Provenance {
                           generation,
                           lineage,
                       }: &Provenance| match lineage
        .as_ref()
        .map(|lineage| lineage.compare(&remembered.lineage))
    {
        Some(Order::Descendant) => *generation >= volume.generation(),
        Some(Order::Same) => *generation > volume.generation(),
        _ => false,
    };
    copies.iter().any(|(node, copies)| {
        copies.iter().any(|it| {
            it.volume == volume.name && !it.is_in_use(node, volume) && has_gone_on(&it.provenance)
        })
    })
}

/// Returns the shape of the image that has taken the place of a directory volume, if its objects
/// are from before that conversion.
pub fn converted(volume: &Volume, responses: &Responses) -> Option<Shape> {
    let is_own = |held: &&Held| held.volume == volume.name && held.role == Role::Primary;
    let [own] = Vec::from_iter(responses.copies.get(&volume.node)?.iter().filter(is_own))[..]
    else {
        return None;
    };
    own.shape
        .filter(|_| volume.may_begin(Activity::Convert).is_ok())
}

/// Returns the report by which a volume of this capacity gets that of its image, if its objects are
/// from before a growth.
pub fn forgotten_growth(volume: &Volume, capacity: u64, responses: &Responses) -> Option<Report> {
    let own = responses.own_copy(volume)?.shape?;
    let has_grown = own.image_bytes() > with_slack(Shape { capacity, ..own }).image_bytes();
    (has_grown && volume.image.report.grown < Some(own.capacity)).then(|| Report {
        grown: Some(own.capacity),
        ..volume.image.report.clone()
    })
}

/// Returns the arrival by which a volume gets the generation that its own copy has, if its objects
/// have forgotten that. Otherwise a copy that this one has superseded would pass for a later one.
/// `survey` is what has been concluded from these responses.
pub fn forgotten_arrival(
    volume: &Volume,
    survey: &Survey,
    responses: &Responses,
) -> Option<Arrival> {
    let generation = responses.own_copy(volume)?.provenance.generation;
    let is_settled = survey.is_complete && survey.newer.is_none() && !volume.has_older_disk();
    let is_switching = volume.failover.is_some() || volume.moves.current.is_some();
    // Generations count microseconds.
    let at = (generation / 1_000_000).cast_signed();
    (is_settled && !is_switching && generation > volume.generation())
        .then_some(Arrival { generation, at })
}

fn is_in_doubt(volume: &Volume) -> bool {
    volume.awaits_nodes() || volume.has_lost_writes() || volume.newer_copy().is_some()
}

/// Returns true if the nodes have to be asked for this volume, given those that are Ready.
pub fn is_due(volume: &Volume, ready: &BTreeSet<String>) -> bool {
    let has_new_node = volume
        .survey
        .as_ref()
        .is_some_and(|survey| !ready.is_subset(&survey.heard));
    has_new_node
        || is_in_doubt(volume)
        || volume.survey.as_ref().is_some_and(|survey| survey.is_lost)
}

/// Returns the survey of a volume with this claim after these responses, or `None` if it has none.
pub fn survey(volume: &Volume, claim: Option<&Owner>, responses: &Responses) -> Option<Survey> {
    let first = || {
        volume.has_lost_writes().then(|| Survey {
            is_complete: true,
            ..Survey::default()
        })
    };
    let (mut before, is_lost) = (
        volume.survey.clone().or_else(first)?,
        volume.has_older_disk(),
    );
    if is_lost && !before.is_lost {
        before = Survey {
            heard: BTreeSet::new(),
            is_complete: false,
            ..before
        };
    }
    // The volume's own node may never return, so a person has to learn of a copy to which the
    // volume had been switched.
    if responses.is_down(&volume.node) && !before.is_complete && before.newer.is_none() {
        let latest = responses
            .rivals_of(volume, claim)
            .into_iter()
            .min_by_key(|it| Reverse(it.provenance.generation));
        if let Some(newer) =
            latest.filter(|latest| latest.provenance.generation > volume.generation())
        {
            return Some(Survey {
                newer: Some(newer),
                generation: volume.generation(),
                is_lost,
                ..before
            });
        }
    }
    let (at_home, own) = (
        responses.copies.get(&volume.node),
        responses.own_copy(volume),
    );
    // The copy to which the volume is on its way is no rival. A person who was told to recover it
    // would delete the claim for nothing.
    let has_left = at_home
        .into_iter()
        .flatten()
        .any(|held| held.is_departure_of(volume));
    if at_home.is_none() || (own.is_none() && (has_left || volume.has_switched_since_survey())) {
        let is_complete = before.is_complete || responses.given_up.contains(&volume.node);
        return Some(Survey {
            is_complete,
            is_lost,
            ..before
        });
    }
    let own = own.map(|Held { provenance, .. }| Provenance {
        generation: provenance.generation.max(volume.generation()),
        lineage: provenance.lineage.clone(),
    });
    // What a person has done on a node since it was heard is their choice.
    let is_open = is_in_doubt(volume);
    let mut rivals = responses.rivals_of(volume, claim);
    rivals.retain(|rival| is_open || !before.heard.contains(&rival.node));
    // A copy that was found counts also when its node has stopped, or when it has become another
    // claim.
    if let Some(mut found) = before.newer.clone() {
        // Only a person gives it up. A failover does not, unless the copy is of a release without
        // lineages.
        if volume.has_switched_since_survey() && found.provenance.lineage.is_some() {
            found.provenance.generation = volume.generation() + 1;
            if std::mem::take(&mut found.leads_standby) {
                found.provenance.lineage =
                    found.provenance.lineage.as_ref().map(Lineage::next_step);
            }
        }
        rivals.push(found);
    }
    rivals.retain(|Newer { provenance, .. }| match &own {
        Some(own) => provenance.is_newer_than(own),
        None => provenance.generation >= volume.generation(),
    });
    // If two copies are the same or have diverged, the first one stays chosen.
    let is_superior = |one: &Provenance, other: &Provenance| {
        one.is_newer_than(other) && !other.is_newer_than(one)
    };
    let newer = rivals.into_iter().reduce(|best, next| {
        if is_superior(&next.provenance, &best.provenance) {
            next
        } else {
            best
        }
    });
    let heard = BTreeSet::from_iter(before.heard.iter().chain(responses.copies.keys()).cloned());
    let is_complete = before.is_complete || responses.awaited.is_subset(&heard);
    Some(Survey {
        heard,
        is_complete,
        newer,
        generation: volume.generation(),
        is_lost,
    })
}

/// Returns the annotations by which a person has the volume go on with its own copy. `now` is in
/// microseconds since the epoch.
pub fn accepted(volume: &Volume, now: u64) -> Value {
    let generation = next_generation(std::slice::from_ref(volume), now);
    let mut annotations =
        json!({ARRIVAL: Arrival { generation, at: (now / 1_000_000).cast_signed() }, SURVEY: null});
    if volume.is_unconfirmed() {
        annotations[REPORT] = Value::Null;
    }
    annotations
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::State;
    use crate::standby::Pair;

    fn copy(generation: u64, lineage: &Lineage) -> Provenance {
        Provenance {
            generation,
            lineage: Some(lineage.clone()),
        }
    }

    fn restored() -> Volume {
        Volume {
            name: "v".into(),
            node: "a".into(),
            survey: Some(Survey::default()),
            ..Volume::default()
        }
    }

    fn responses<const N: usize>(copies: [(&str, Role, Provenance); N]) -> Responses {
        let response = |(node, role, provenance): (&str, _, _)| {
            let is_standby = role == Role::Standby;
            (
                node.to_owned(),
                vec![Held {
                    volume: "v".into(),
                    role,
                    provenance,
                    is_standby,
                    ..Held::default()
                }],
            )
        };
        Responses {
            copies: copies.map(response).into(),
            ..Responses::default()
        }
    }

    fn after(volume: &Volume, responses: &Responses) -> Volume {
        Volume {
            survey: survey(volume, None, responses),
            ..volume.clone()
        }
    }

    #[test]
    fn a_disk_that_has_gone_back_is_outdated_until_the_right_one_returns() {
        let (old, mut volume) = (Lineage::new(1), Volume::default());
        for (own, is_outdated) in [
            (copy(0, &old.branch(2)), false),
            (copy(0, &old), true),
            (copy(0, &old.branch(3)), true),
            (copy(0, &old.branch(2).branch(4)), false),
            (copy(0, &Lineage::new(6)), false),
        ] {
            volume.remembered = remember(&volume, Some(&own));
            assert_eq!(volume.is_outdated(), is_outdated, "{own:?}");
        }
    }

    #[test]
    fn a_copy_is_newer_by_its_generation_or_else_by_its_lineage() {
        let (old, new) = (Lineage::new(1), Lineage::new(1).next_step());
        for (own, other, is_outdated) in [
            (copy(0, &old), copy(0, &new), true),
            (copy(0, &old.branch(2)), copy(0, &new), true),
            (copy(0, &new), copy(7, &old.branch(2)), true),
            (
                copy(0, &new),
                Provenance {
                    generation: 7,
                    lineage: None,
                },
                true,
            ),
            (copy(0, &new), copy(0, &old), false),
            (copy(0, &new), copy(0, &new), false),
            (copy(8, &old.branch(2)), copy(7, &new), false),
        ] {
            let said = responses([
                ("a", Role::Primary, own.clone()),
                ("b", Role::Retired, other.clone()),
            ]);
            assert_eq!(
                after(&restored(), &said).hold(),
                is_outdated.then_some(State::Outdated),
                "{own:?} {other:?}"
            );
        }
    }

    #[test]
    fn a_later_copy_is_named_while_the_own_node_is_down_and_compared_when_that_returns() {
        let later = Lineage::new(1).branch(2);
        let leftover = ("b", Role::Primary, copy(7, &later));
        let slow = Responses {
            awaited: ["a".to_owned()].into(),
            ..responses([leftover.clone()])
        };
        assert_eq!(after(&restored(), &slow).hold(), Some(State::Unconfirmed));
        let named = after(&restored(), &responses([leftover.clone()]));
        assert_eq!(
            named.newer_copy().map(|newer| newer.node.as_str()),
            Some("b")
        );
        for (own, hold) in [
            (copy(0, &Lineage::new(1)), Some(State::Outdated)),
            (copy(9, &later.branch(3)), None),
        ] {
            assert_eq!(
                after(
                    &named,
                    &responses([("a", Role::Primary, own), leftover.clone()])
                )
                .hold(),
                hold
            );
        }
    }

    #[test]
    fn a_volume_waits_for_the_nodes_that_are_ready_and_asks_the_others_later() {
        let (own, newer) = (
            ("a", Role::Primary, copy(0, &Lineage::new(1))),
            copy(7, &Lineage::new(1).branch(2)),
        );
        let alone = responses([own.clone()]);
        let waiting = Responses {
            awaited: ["b".to_owned()].into(),
            ..responses([own.clone()])
        };
        assert_eq!(
            after(&restored(), &waiting).hold(),
            Some(State::Unconfirmed)
        );
        assert_eq!(
            after(&restored(), &Responses::default()).hold(),
            Some(State::Unconfirmed)
        );

        let running = after(&restored(), &alone);
        assert_eq!(running.hold(), None);
        assert!(
            !is_due(&running, &["a".to_owned()].into())
                && is_due(&running, &["b".to_owned()].into())
        );
        let outdated = after(&running, &responses([own, ("b", Role::Primary, newer)]));
        assert_eq!(
            after(&outdated, &alone).hold(),
            Some(State::Outdated),
            "the newer copy's node has stopped"
        );
    }

    #[test]
    fn a_failover_gives_up_no_copy_that_is_newer_than_the_standby() {
        let (old, newest) = (Lineage::new(1), Lineage::new(1).branch(2).next_step());
        let outdated = after(
            &restored(),
            &responses([
                ("a", Role::Primary, copy(0, &old)),
                ("c", Role::Retired, copy(0, &newest)),
            ]),
        );
        let switched = outdated.switched(
            "b",
            Arrival {
                generation: 9,
                at: 0,
            },
        );
        for (role, standby, hold) in [
            (Role::Standby, newest.clone(), Some(State::Unconfirmed)),
            (Role::Primary, old.branch(2), Some(State::Outdated)),
            (Role::Primary, newest, None),
        ] {
            assert_eq!(
                after(
                    &switched,
                    &responses([("b", role.clone(), copy(0, &standby))])
                )
                .hold(),
                hold,
                "{role:?} {standby:?}"
            );
        }
    }

    #[test]
    fn a_former_primary_outranks_the_standby_of_its_last_update() {
        let last = Lineage::new(1).branch(2);
        let said = responses([
            ("a", Role::Primary, copy(0, &Lineage::new(1))),
            ("b", Role::Standby, copy(7, &last)),
            ("c", Role::Retired, copy(7, &last)),
        ]);
        assert_eq!(
            after(&restored(), &said)
                .newer_copy()
                .map(|newer| newer.node.as_str()),
            Some("c")
        );
        let pair = Some(Pair {
            id: "p".into(),
            node: "b".into(),
            members: vec!["v".into()],
        });
        let (found, mut said) = (after(&Volume { pair, ..restored() }, &said), said);
        said.copies.remove("b");
        let switched = after(&found, &said).switched(
            "b",
            Arrival {
                generation: 9,
                at: 0,
            },
        );
        let said = responses([("b", Role::Primary, copy(9, &last.branch(3)))]);
        assert_eq!(after(&switched, &said).hold(), Some(State::Outdated));
    }

    #[test]
    fn a_volume_follows_its_move_before_it_is_compared() {
        let volume = Volume {
            uid: "u".into(),
            ..restored()
        };
        let moved = ("b", Role::Primary, copy(7, &Lineage::new(1).branch(2)));
        let with_note = |uid: &str| {
            let note = Provenance {
                generation: 7,
                lineage: None,
            };
            responses([("a", Role::Departed(uid.into()), note), moved.clone()])
        };
        let waiting = after(&volume, &with_note("u"));
        assert_eq!(waiting.hold(), Some(State::Unconfirmed));
        assert_eq!(
            after(
                &waiting.switched(
                    "b",
                    Arrival {
                        generation: 7,
                        at: 0
                    }
                ),
                &with_note("u")
            )
            .hold(),
            None
        );
        assert_eq!(
            after(&volume, &with_note("another"))
                .newer_copy()
                .map(|newer| newer.node.as_str()),
            Some("b")
        );
    }

    #[test]
    fn a_later_standby_on_the_volumes_own_node_competes() {
        let lineage = Lineage::new(1).branch(2);
        let said = responses([
            ("a", Role::Standby, copy(7, &lineage.next_step())),
            ("b", Role::Primary, copy(7, &lineage)),
        ]);
        assert_eq!(
            after(&restored(), &said)
                .newer_copy()
                .map(|newer| newer.node.as_str()),
            Some("a")
        );
    }

    #[test]
    fn a_volume_gets_its_disks_generation_unless_a_copy_is_newer() {
        let (old, new) = (Lineage::new(1), Lineage::new(1).branch(2));
        for (own, other, expected) in [
            (copy(9, &new), copy(7, &old), Some(9)),
            (copy(7, &old), copy(9, &new), None),
            (copy(0, &new), copy(0, &old), None),
        ] {
            let said = responses([("a", Role::Primary, own), ("b", Role::Primary, other)]);
            let arrival = survey(&restored(), None, &said)
                .and_then(|it| forgotten_arrival(&restored(), &it, &said));
            assert_eq!(
                arrival.map(|arrival| arrival.generation),
                expected,
                "{:?}",
                said.copies
            );
        }
    }

    #[test]
    fn a_later_volume_of_the_claim_is_newer_unless_the_cluster_knows_it() {
        let claim = |name: &str, since| Owner {
            name: name.into(),
            since,
            ..Owner::default()
        };
        for (owner, is_known, is_newer) in [
            (claim("db", Some(20)), false, true),
            (claim("db", Some(20)), true, false),
            (claim("db", Some(5)), false, false),
            (claim("db", None), false, false),
            (claim("other", Some(20)), false, false),
        ] {
            let mut said = responses([("a", Role::Primary, copy(0, &Lineage::new(1)))]);
            let (volume, provenance) = ("w".to_owned(), copy(0, &Lineage::new(2)));
            said.known.extend(is_known.then(|| volume.clone()));
            said.copies.insert(
                "b".into(),
                vec![Held {
                    volume,
                    owner: Some(owner),
                    provenance,
                    ..Held::default()
                }],
            );
            let found = survey(&restored(), Some(&claim("db", Some(10))), &said)
                .and_then(|survey| survey.newer);
            assert_eq!(found.is_some(), is_newer, "{:?}", said.copies);
        }
    }

    #[test]
    fn a_superseded_copy_is_newer_while_the_volume_has_lost_its_writes() {
        let (old, moved) = (Lineage::new(1), Lineage::new(1).branch(2));
        let moves = crate::moves::State {
            arrival: Some(Arrival {
                generation: 9,
                at: 0,
            }),
            ..Default::default()
        };
        let remembered = Some(Remembered {
            generation: 9,
            lineage: moved.branch(3),
            is_lost: true,
            is_missing: false,
        });
        let lost = Volume {
            moves,
            remembered,
            survey: None,
            ..restored()
        };
        let with_disk = |own| {
            responses([
                ("a", Role::Primary, own),
                ("b", Role::Retired, copy(7, &moved)),
            ])
        };
        assert!(lost.awaits_nodes());
        let outdated = after(&lost, &with_disk(copy(0, &old)));
        assert_eq!(
            outdated.newer_copy().map(|newer| newer.node.as_str()),
            Some("b")
        );
        assert_eq!(
            after(&outdated, &with_disk(copy(9, &moved.branch(3)))).newer_copy(),
            None
        );
    }

    #[test]
    fn a_volume_without_its_copy_is_outdated_only_if_another_node_has_one() {
        let (own, mut volume) = (
            copy(0, &Lineage::new(1)),
            Volume {
                survey: None,
                ..restored()
            },
        );
        for found in [Some(&own), None] {
            volume.remembered = remember(&volume, found);
        }
        let mut said = Responses {
            copies: [("a".to_owned(), Vec::new())].into(),
            ..Responses::default()
        };
        assert_eq!(after(&volume, &said).hold(), None);
        said.copies
            .extend(responses([("b", Role::Retired, own)]).copies);
        assert_eq!(after(&volume, &said).hold(), Some(State::Outdated));
    }

    #[test]
    fn only_an_unknown_continuation_makes_the_store_suspect() {
        let lineage = Lineage::new(1).branch(2);
        let volume = Volume {
            remembered: Some(Remembered {
                generation: 0,
                lineage: lineage.clone(),
                is_lost: false,
                is_missing: false,
            }),
            pair: Some(Pair {
                id: "p".into(),
                node: "b".into(),
                members: vec!["v".into()],
            }),
            ..restored()
        };
        for (found, expected) in [
            (("b", Role::Primary, copy(7, &lineage)), true),
            (("c", Role::Standby, copy(0, &lineage.next_step())), true),
            (("b", Role::Standby, copy(0, &lineage.next_step())), false),
            (("a", Role::Primary, copy(0, &lineage.next_step())), false),
            (("c", Role::Retired, copy(0, &lineage)), false),
            (
                ("c", Role::Primary, copy(7, &Lineage::new(1).branch(3))),
                false,
            ),
        ] {
            assert_eq!(
                is_suspect(&volume, &responses([found.clone()]).copies),
                expected,
                "{found:?}"
            );
        }
    }

    #[test]
    fn the_standby_of_a_pair_is_left_to_its_own_comparison() {
        let lineage = Lineage::new(1);
        let said = responses([
            ("a", Role::Primary, copy(0, &lineage)),
            ("b", Role::Standby, copy(0, &lineage.next_step())),
        ]);
        let pair = Some(Pair {
            id: "p".into(),
            node: "b".into(),
            members: vec!["v".into()],
        });
        assert!(after(&restored(), &said).is_outdated());
        assert!(!after(&Volume { pair, ..restored() }, &said).is_outdated());
    }
}
