//! The images of this node, of which the unused ones are collected.

pub mod collector;
