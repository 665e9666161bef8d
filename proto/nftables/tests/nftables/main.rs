//! Rule sets against the real kernel.

mod barriers;
mod kernel;
