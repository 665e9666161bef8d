//! Decides whether a volume is [outdated](crate::outdated), by the [lineages](crate::lineage) on the disks.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::lineage::Lineage;
use crate::moves::{ARRIVAL, Arrival};
use crate::outdated::{Held, Newer, Provenance, Remembered, Role, SURVEY, Survey};
use crate::retired::Owner;
use crate::standby::REPORT;
use crate::volume::{Volume, next_generation};

/// What the nodes have responded at one time.
#[derive(Default)]
pub struct Responses {
    pub copies: BTreeMap<String, Vec<Held>>,
    /// The names of the cluster's volumes.
    pub known: BTreeSet<String>,
    /// The nodes that are Ready, and are expected to respond soon.
    pub awaited: BTreeSet<String>,
    /// The nodes that are Ready and have not responded for long, as those of release 0.7.0 never do.
    pub given_up: BTreeSet<String>,
}

/// Returns what is to be remembered of a primary that has this copy. The volume must have been read before the copy.
pub fn remember(volume: &Volume, own: &Provenance) -> Option<Remembered> {
    let (generation, earlier) = (volume.generation(), volume.remembered());
    // A copy that a person has put in place by hand may have no lineage.
    let lineage = own.lineage.clone()?;
    match earlier {
        Some(earlier) if lineage.is_behind(&earlier.lineage) => Some(Remembered { is_lost: true, ..earlier.clone() }),
        // Each update of a standby is a step, and the standby remembers those.
        Some(earlier) if volume.pair.is_some() && lineage.id() == earlier.lineage.id() => {
            Some(Remembered { is_lost: false, ..earlier.clone() })
        }
        _ => Some(Remembered { generation, lineage, is_lost: false }),
    }
}

impl Provenance {
    /// Returns true if this copy has writes that the other one lacks, and was not superseded by it.
    fn is_newer_than(&self, other: &Provenance) -> bool {
        let has_other_writes =
            self.lineage.as_ref().zip(other.lineage.as_ref()).is_some_and(|(own, it)| it.is_behind(own));
        self.generation > other.generation || (self.generation == other.generation && has_other_writes)
    }
}

impl Held {
    /// Returns false for what no node of ours would send. The ID becomes part of a command, and the lineage of an annotation.
    fn is_valid(&self) -> bool {
        let is_plain = |id: &String| id.len() <= 16 && id.chars().all(|letter| letter.is_ascii_hexdigit());
        self.id.iter().all(is_plain) && self.provenance.lineage.iter().all(Lineage::is_valid)
    }

    /// Returns the provenance with which this copy competes for the volume's place, if it does.
    ///
    /// A claim may have been created again with another volume since the backup, as by a recovery or a restore of its data. That
    /// volume's creation counts as a generation, since those are times too.
    fn as_rival_of(&self, volume: &Volume, claim: Option<&Owner>, known: &BTreeSet<String>) -> Option<Provenance> {
        if self.volume == volume.name {
            return Some(self.provenance.clone());
        }
        let (own, claim) = self.owner.as_ref().zip(claim).filter(|_| !known.contains(&self.volume))?;
        let is_later = (&own.namespace, &own.name) == (&claim.namespace, &claim.name) && own.since > claim.since;
        let created = own.since.filter(|_| is_later)?.unsigned_abs().saturating_mul(1_000_000);
        Some(Provenance { generation: self.provenance.generation.max(created), ..self.provenance.clone() })
    }
}

/// Returns true if the nodes have to be asked for this volume, given those that are Ready.
pub fn is_due(volume: &Volume, ready: &BTreeSet<String>) -> bool {
    let has_new_node = volume.survey.as_ref().is_some_and(|survey| !ready.is_subset(&survey.heard));
    has_new_node || volume.awaits_nodes() || volume.newer_copy().is_some()
}

/// Returns the survey of a volume with this claim after these responses, or `None` if it has none.
pub fn survey(volume: &Volume, claim: Option<&Owner>, responses: &Responses) -> Option<Survey> {
    let before = volume.survey.clone()?;
    let Some(at_home) = responses.copies.get(&volume.node) else {
        return Some(Survey { is_complete: before.is_complete || responses.given_up.contains(&volume.node), ..before });
    };
    let own = at_home.iter().find(|held| held.volume == volume.name && held.role == Role::Primary);
    let own = own.map(|Held { provenance, .. }| Provenance {
        generation: provenance.generation.max(volume.generation()),
        lineage: provenance.lineage.clone(),
    });
    // What a person has done on a node since it was heard is their choice.
    let is_open = volume.awaits_nodes() || volume.newer_copy().is_some();
    let mut rivals = Vec::new();
    for (node, copies) in responses.copies.iter().filter(|(node, _)| is_open || !before.heard.contains(*node)) {
        // The volume's own standby changes all the time, and compares itself.
        let is_in_use = |held: &&Held| match held.role {
            _ if held.volume != volume.name => false,
            Role::Primary => *node == volume.node,
            Role::Standby => *node == volume.node || volume.standby() == Some(node),
            Role::Retired => false,
        };
        for held in copies.iter().filter(|held| held.is_valid() && !is_in_use(held)) {
            let provenance = held.as_rival_of(volume, claim, &responses.known);
            rivals.extend(provenance.map(|provenance| Newer { node: node.clone(), id: held.id.clone(), provenance }));
        }
    }
    // A copy that was found counts also when its node has stopped, or when it has become another claim.
    rivals.extend(volume.newer_copy().cloned());
    rivals.retain(|Newer { provenance, .. }| match &own {
        Some(own) => provenance.is_newer_than(own),
        None => provenance.generation >= volume.generation(),
    });
    // Of two copies that have diverged, the first stays the choice.
    let is_superior = |one: &Provenance, other: &Provenance| one.is_newer_than(other) && !other.is_newer_than(one);
    let newer = rivals
        .into_iter()
        .reduce(|best, next| if is_superior(&next.provenance, &best.provenance) { next } else { best });
    let heard = BTreeSet::from_iter(before.heard.iter().chain(responses.copies.keys()).cloned());
    let is_complete = before.is_complete || responses.awaited.is_subset(&heard);
    Some(Survey { heard, is_complete, newer })
}

/// Returns the annotations by which a person has the volume go on with its own copy. `now` is in microseconds since the epoch.
pub fn accepted(volume: &Volume, now: u64) -> Value {
    let generation = next_generation(std::slice::from_ref(volume), now);
    let mut annotations = json!({ARRIVAL: Arrival { generation, at: (now / 1_000_000).cast_signed() }, SURVEY: null});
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
        Provenance { generation, lineage: Some(lineage.clone()) }
    }

    fn restored() -> Volume {
        Volume { name: "v".into(), node: "a".into(), survey: Some(Survey::default()), ..Volume::default() }
    }

    fn responses<const N: usize>(copies: [(&str, Role, Provenance); N]) -> Responses {
        let response = |(node, role, provenance): (&str, _, _)| {
            (node.to_owned(), vec![Held { id: None, volume: "v".into(), owner: None, role, provenance }])
        };
        Responses { copies: copies.map(response).into(), ..Responses::default() }
    }

    fn after(volume: &Volume, responses: &Responses) -> Volume {
        Volume { survey: survey(volume, None, responses), ..volume.clone() }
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
            volume.remembered = remember(&volume, &own);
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
            (copy(0, &new), Provenance { generation: 7, lineage: None }, true),
            (copy(0, &new), copy(0, &old), false),
            (copy(0, &new), copy(0, &new), false),
            (copy(8, &old.branch(2)), copy(7, &new), false),
        ] {
            let said = responses([("a", Role::Primary, own.clone()), ("b", Role::Retired, other.clone())]);
            assert_eq!(after(&restored(), &said).hold(), is_outdated.then_some(State::Outdated), "{own:?} {other:?}");
        }
    }

    #[test]
    fn a_volume_waits_for_the_nodes_that_are_ready_and_asks_the_others_later() {
        let (own, newer) = (("a", Role::Primary, copy(0, &Lineage::new(1))), copy(7, &Lineage::new(1).branch(2)));
        let alone = responses([own.clone()]);
        let waiting = Responses { awaited: ["b".to_owned()].into(), ..responses([own.clone()]) };
        assert_eq!(after(&restored(), &waiting).hold(), Some(State::Unconfirmed));
        assert_eq!(after(&restored(), &Responses::default()).hold(), Some(State::Unconfirmed));

        let running = after(&restored(), &alone);
        assert_eq!(running.hold(), None);
        assert!(!is_due(&running, &["a".to_owned()].into()) && is_due(&running, &["b".to_owned()].into()));
        let outdated = after(&running, &responses([own, ("b", Role::Primary, newer)]));
        assert_eq!(after(&outdated, &alone).hold(), Some(State::Outdated), "the newer copy's node has stopped");

        let arrival = serde_json::from_value(accepted(&outdated, 9)[ARRIVAL].take()).ok();
        let moves = crate::moves::State { arrival, ..Default::default() };
        assert_eq!(Volume { moves, ..outdated }.hold(), None);
    }

    #[test]
    fn a_later_volume_of_the_claim_is_newer_unless_the_cluster_knows_it() {
        let claim = |name: &str, since| Owner { namespace: "n".into(), name: name.into(), uid: String::new(), since };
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
                vec![Held { id: None, volume, owner: Some(owner), role: Role::Primary, provenance }],
            );
            let found = survey(&restored(), Some(&claim("db", Some(10))), &said).and_then(|survey| survey.newer);
            assert_eq!(found.is_some(), is_newer, "{:?}", said.copies);
        }
    }

    #[test]
    fn the_standby_of_a_pair_is_left_to_its_own_comparison() {
        let lineage = Lineage::new(1);
        let said =
            responses([("a", Role::Primary, copy(0, &lineage)), ("b", Role::Standby, copy(0, &lineage.next_step()))]);
        let pair = Some(Pair { id: "p".into(), node: "b".into(), members: vec!["v".into()] });
        assert!(after(&restored(), &said).is_outdated());
        assert!(!after(&Volume { pair, ..restored() }, &said).is_outdated());
    }
}
