//! Progress of long work, a line a step, with the time that it took.

use std::time::Instant;

use crate::output::tell;
use crate::say;

pub struct Progress {
    step: u32,
    steps: u32,
}

impl Progress {
    pub fn new(steps: u32) -> Self {
        Self { step: 0, steps }
    }

    /// Shows steps without numbers, while it is not known yet how many will follow.
    pub fn unnumbered() -> Self {
        Self::new(0)
    }

    /// Announces a step, does it, and says how long it took.
    pub async fn step<Done, Failure>(
        &mut self,
        what: &str,
        work: impl Future<Output = Result<Done, Failure>>,
    ) -> Result<Done, Failure> {
        self.step += 1;
        match self.steps {
            0 => tell(format_args!("{what} ... ")),
            steps => tell(format_args!("[{}/{steps}] {what} ... ", self.step)),
        }
        let start = Instant::now();
        let outcome = work.await;
        match &outcome {
            Ok(_) => say!("ok ({:.1} s)", start.elapsed().as_secs_f32()),
            Err(_) => say!("failed"),
        }
        outcome
    }
}
