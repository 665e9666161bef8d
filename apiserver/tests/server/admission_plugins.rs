//! Admission plugins that flags turn on and configure.
