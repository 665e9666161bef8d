//! When what has failed for a pod is tried again.

pub mod backoff;
pub mod rejections;
