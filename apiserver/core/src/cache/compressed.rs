//! The JSON of a cached object, which is compressed once many other objects of its kind have changed after it.
//!
//! In a large cluster pods are most of the API server's memory, and they are much alike. LZ4, with another object of the kind as its
//! dictionary, leaves a fraction of a pod and gives it back in about a microsecond. Kinds whose changes fit into the ring of recent
//! events are never compressed, so a small cluster pays nothing.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

/// Smaller objects leave too little to gain. In larger ones LZ4, whose window has 64 KiB, does not reach the dictionary.
const SIZES: std::ops::Range<usize> = 1 << 10..32 << 10;

#[derive(Debug)]
pub(super) struct Json {
    length: usize,
    form: Mutex<Form>,
    /// What has been lent out must stay for as long as the object does.
    lent: OnceLock<Box<Bytes>>,
}

#[derive(Clone, Debug)]
enum Form {
    Plain(Bytes),
    Compressed { block: Arc<[u8]>, dictionary: Arc<[u8]> },
}

impl From<Bytes> for Json {
    fn from(bytes: Bytes) -> Json {
        Json { length: bytes.len(), form: Mutex::new(Form::Plain(bytes)), lent: OnceLock::new() }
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
                plain.expect("the block was made with this dictionary").into()
            }
        }
    }

    pub fn lend(&self) -> &Bytes {
        self.lent.get_or_init(|| Box::new(self.bytes()))
    }

    #[cfg(test)]
    pub fn is_compressed(&self) -> bool {
        matches!(*self.form.lock(), Form::Compressed { .. })
    }
}

/// Compresses the objects of one kind.
#[derive(Default)]
pub(super) struct Compressor {
    dictionary: Arc<[u8]>,
}

impl Compressor {
    /// An object that does not shrink to half stays as it is, and is the dictionary for those that follow.
    pub fn compress(&mut self, json: &Json) {
        let Form::Plain(plain) = json.form.lock().clone() else { return };
        if !SIZES.contains(&plain.len()) || json.lent.get().is_some() {
            return;
        }
        let block = lz4_flex::block::compress_with_dict(&plain, &self.dictionary);
        // A dictionary lives as long as its last user, which must not hold more with it than it would without.
        if 2 * block.len() > plain.len() || !(plain.len() / 2..=2 * plain.len()).contains(&self.dictionary.len()) {
            self.dictionary = plain[..].into();
            return;
        }
        *json.form.lock() = Form::Compressed { block: block.into(), dictionary: self.dictionary.clone() };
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
                prop_assert_eq!((json.bytes(), json.lend(), json.length()), (plain.clone(), &plain, plain.len()));
            }
        }
    }
}
