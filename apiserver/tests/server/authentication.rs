//! Every way of authentication.
