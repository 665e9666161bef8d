//! A few short texts, packed: apart, each would take more for its pointer and its allocation than
//! for its letters.

#[derive(Debug, Default, PartialEq)]
pub(super) struct Texts {
    all: Box<str>,
    ends: Box<[u32]>,
}

impl Texts {
    pub fn get(&self, index: usize) -> Option<&str> {
        let end = *self.ends.get(index)?;
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        self.all.get(start as usize..end as usize)
    }

    pub fn bytes(&self) -> usize {
        self.all.len() + size_of_val(&*self.ends)
    }

    /// Returns the value of `key`, reading the texts as alternating keys and values.
    pub fn value(&self, key: &str) -> Option<&str> {
        let index = (0..self.ends.len())
            .step_by(2)
            .find(|index| self.get(*index) == Some(key))?;
        self.get(index + 1)
    }
}

impl<Text: AsRef<str>> FromIterator<Text> for Texts {
    fn from_iter<All: IntoIterator<Item = Text>>(texts: All) -> Texts {
        let mut all = String::new();
        let add = |text: Text| {
            all.push_str(text.as_ref());
            // They are of one object, which has a few megabytes at most.
            all.len() as u32
        };
        Texts {
            ends: texts.into_iter().map(add).collect(),
            all: all.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_never_taken_for_a_key() {
        let texts = Texts::from_iter(["a", "é", "é", "", "c", "d"]);
        assert_eq!(
            ["a", "é", "c", "d", ""].map(|key| texts.value(key)),
            [Some("é"), Some(""), Some("d"), None, None]
        );
        assert_eq!(texts.get(6), None);
    }
}
