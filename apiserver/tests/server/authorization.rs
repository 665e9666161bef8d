//! Authorization modes, impersonation, and what nodes may do.
