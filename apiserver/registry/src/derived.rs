//! What is made of all kinds together, such as discovery: made anew when somebody asks for it after
//! they have changed.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;

use super::{Kinds, Registry};

/// Makes it of the present kinds; the last one is there to take from what has not changed.
type Make<T> = Box<dyn Fn(&Kinds, Option<&T>) -> T + Send + Sync>;

pub struct Derived<T> {
    make: Make<T>,
    /// With the number of the kinds that it was made of.
    made: ArcSwapOption<(u64, Arc<T>)>,
    /// Held by whoever makes the next one.
    making: Mutex<()>,
}

impl<T> Derived<T> {
    pub fn new(make: impl Fn(&Kinds, Option<&T>) -> T + Send + Sync + 'static) -> Derived<T> {
        Derived {
            make: Box::new(make),
            made: ArcSwapOption::empty(),
            making: Mutex::new(()),
        }
    }

    /// Drops what was made of kinds that have changed since, which nobody may ask for again.
    pub fn drop_outdated(&self, registry: &Registry) {
        let _making = self.making.lock();
        if self
            .made
            .load()
            .as_ref()
            .is_some_and(|made| made.0 != registry.present().number)
        {
            self.made.store(None);
        }
    }

    /// Mostly there already. Otherwise the caller makes it, or waits for who does.
    pub fn of(&self, registry: &Registry) -> Arc<T> {
        let known = |number| {
            self.made
                .load()
                .as_ref()
                .filter(|made| made.0 == number)
                .map(|made| made.1.clone())
        };
        if let Some(known) = known(registry.present().number) {
            return known;
        }
        let _making = self.making.lock();
        let kinds = registry.present();
        if let Some(known) = known(kinds.number) {
            return known;
        }
        let last = self.made.load_full();
        let made = Arc::new((self.make)(&kinds, last.as_ref().map(|last| &*last.1)));
        self.made
            .store(Some(Arc::new((kinds.number, made.clone()))));
        made
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Kind;

    #[test]
    fn it_follows_the_kinds_and_is_made_once_for_each_state() {
        let registry = Registry::new(vec![Kind::new("", "v1", "Pod", "pods")]);
        let names = Derived::new(|kinds: &Kinds, last: Option<&(usize, Vec<String>)>| {
            (
                last.map_or(1, |last| last.0 + 1),
                kinds.iter().map(|kind| kind.kind.to_string()).collect(),
            )
        });
        assert_eq!(*names.of(&registry), (1, vec!["Pod".to_owned()]));
        let widget = registry.number(Kind::new("example.com", "v1", "Widget", "widgets"));
        assert_eq!(widget.index, 1);
        registry.serve(vec![widget]);
        let both = names.of(&registry);
        assert_eq!(*both, (2, vec!["Pod".to_owned(), "Widget".to_owned()]));
        assert!(Arc::ptr_eq(&both, &names.of(&registry)));
        registry.serve(Vec::new());
        assert_eq!(names.of(&registry).1, ["Pod"]);
        assert!(registry.served("example.com", "v1", "widgets").is_none());
    }
}
