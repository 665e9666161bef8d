//! Service-account tokens: what they are bound to, and the keys that sign them.
