//! Bounds what a pod's spec grows to. Forty variables that each name the one before twice are a
//! terabyte, and so are enough references to one large ConfigMap.

use super::{ConfigError, expansion};

/// Bytes that are left.
pub struct Budget {
    left: usize,
    mebibytes: usize,
    subject: &'static str,
}

impl Budget {
    /// For the environment or the arguments of one process. Linux starts none that has more than
    /// 6 MiB of both.
    pub fn for_process() -> Budget {
        Budget::new(8, "the environment or the arguments of the container")
    }

    /// For all ConfigMap, Secret, downward API and projected volumes of one pod.
    pub fn for_volumes() -> Budget {
        Budget::new(
            128,
            "the pod's ConfigMap, Secret, downward API and projected volumes",
        )
    }

    fn new(mebibytes: usize, subject: &'static str) -> Budget {
        Budget {
            left: mebibytes << 20,
            mebibytes,
            subject,
        }
    }

    pub(crate) fn spend(&mut self, bytes: usize) -> Result<(), ConfigError> {
        self.left = self
            .left
            .checked_sub(bytes)
            .ok_or_else(|| self.exceeded())?;
        Ok(())
    }

    /// [`expansion::expand`], paid for.
    pub fn expand<'a>(
        &mut self,
        text: &str,
        lookup: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<String, ConfigError> {
        let expanded =
            expansion::expand_up_to(text, lookup, self.left).ok_or_else(|| self.exceeded())?;
        self.spend(expanded.len())?;
        Ok(expanded)
    }

    fn exceeded(&self) -> ConfigError {
        ConfigError(format!(
            "{} would be larger than {} MiB",
            self.subject, self.mebibytes
        ))
    }
}
