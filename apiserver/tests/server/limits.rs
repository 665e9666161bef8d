//! Input past a limit is refused at a bounded cost.
