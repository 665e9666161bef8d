//! The JSON of a cached object: plain, compressed, or in the scratch file.
//!
//! In a large cluster pods are most of the API server's memory, and they are much alike. LZ4, with
//! another object of the kind as its dictionary, leaves a fraction of a pod and gives it back in
//! about a microsecond. An object is compressed when its event leaves the ring of a kind with many
//! objects or many changes, so a small cluster pays nothing.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::Mutex;

use super::Memory;
use super::scratch::Extent;

/// Smaller objects leave too little to gain. In larger ones LZ4, whose window has 64 KiB, does not
/// reach the dictionary.
const SIZES: std::ops::Range<usize> = 1 << 10..32 << 10;

pub struct Json {
    length: usize,
    form: Mutex<Form>,
    /// The accounts in which it counts, once it is admitted. The JSON of one request counts in
    /// none.
    memory: Option<Arc<Memory>>,
}

#[derive(Clone)]
enum Form {
    Plain(Bytes),
    Compressed {
        block: Arc<[u8]>,
        dictionary: Arc<[u8]>,
    },
    Spilled(Extent),
}

impl From<Bytes> for Json {
    fn from(bytes: Bytes) -> Json {
        Json {
            length: bytes.len(),
            form: Mutex::new(Form::Plain(bytes)),
            memory: None,
        }
    }
}

impl fmt::Debug for Json {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} bytes of JSON", self.length)
    }
}

impl Json {
    pub fn length(&self) -> usize {
        self.length
    }

    pub fn bytes(&self) -> Bytes {
        let form = self.form.lock().clone();
        match form {
            Form::Plain(bytes) => bytes,
            Form::Compressed { block, dictionary } => {
                let plain = lz4_flex::block::decompress_with_dict(&block, self.length, &dictionary);
                plain
                    .expect("the block was made with this dictionary")
                    .into()
            }
            Form::Spilled(extent) => self
                .memory
                .as_ref()
                .expect("only admitted JSON is spilled")
                .load(extent),
        }
    }

    /// Counts new JSON against its share of memory, or moves it to the scratch file if that share
    /// is used up.
    pub fn admit(&mut self, memory: &Arc<Memory>) {
        let (Form::Plain(plain), None) = (self.form.get_mut(), &self.memory) else {
            return;
        };
        match memory.spill(plain) {
            Some(extent) => *self.form.get_mut() = Form::Spilled(extent),
            None => _ = memory.account(self.length).fetch_add(self.length, Relaxed),
        }
        self.memory = Some(memory.clone());
    }

    /// Admits JSON that was converted from `original`, if that was admitted.
    pub fn admit_beside(&mut self, original: &Json) {
        if let Some(memory) = &original.memory {
            self.admit(memory);
        }
    }

    #[cfg(test)]
    pub fn is_compressed(&self) -> bool {
        matches!(*self.form.lock(), Form::Compressed { .. })
    }
}

impl Drop for Json {
    fn drop(&mut self) {
        let Some(memory) = &self.memory else { return };
        let held = match self.form.get_mut() {
            Form::Plain(bytes) => bytes.len(),
            Form::Compressed { block, .. } => block.len(),
            Form::Spilled(extent) => return memory.free(*extent),
        };
        memory.account(self.length).fetch_sub(held, Relaxed);
    }
}

/// Compresses the objects of one kind.
#[derive(Default)]
pub(super) struct Compressor {
    dictionary: Arc<[u8]>,
}

impl Compressor {
    /// An object that does not shrink to half stays as it is, and is the dictionary for those that
    /// follow.
    pub fn compress(&mut self, json: &Json) {
        let Form::Plain(plain) = json.form.lock().clone() else {
            return;
        };
        if !SIZES.contains(&plain.len()) {
            return;
        }
        let block = lz4_flex::block::compress_with_dict(&plain, &self.dictionary);
        // A dictionary lives as long as its last user, which must not hold more with it than it
        // would without.
        if 2 * block.len() > plain.len()
            || !(plain.len() / 2..=2 * plain.len()).contains(&self.dictionary.len())
        {
            self.dictionary = plain[..].into();
            return;
        }
        if let Some(memory) = &json.memory {
            memory
                .account(json.length)
                .fetch_sub(plain.len() - block.len(), Relaxed);
        }
        *json.form.lock() = Form::Compressed {
            block: block.into(),
            dictionary: self.dictionary.clone(),
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn objects_come_back_as_they_were(
            shared in prop::collection::vec(any::<u8>(), 1024..3000),
            own in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 2..6),
        ) {
            let mut compressor = Compressor::default();
            for (number, own) in own.iter().enumerate() {
                let plain = Bytes::from([&own[..], &shared[..]].concat());
                let json = Json::from(plain.clone());
                compressor.compress(&json);
                prop_assert_eq!(json.is_compressed(), number > 0, "the first is the dictionary");
                prop_assert_eq!((json.bytes(), json.length()), (plain.clone(), plain.len()));
            }
        }
    }
}
