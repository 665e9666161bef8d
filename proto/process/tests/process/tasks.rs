//! Futures and tasks behave the same with their types erased.

use std::num::ParseIntError;
use std::sync::Arc;

use futures::FutureExt as _;
use keelson_process::{boxed, spawn_blocking, spawn_on};

struct Holder {
    is_stuck: bool,
    _held: Arc<()>,
}

impl Holder {
    #[boxed]
    async fn wait(self, _permit: Arc<()>) {
        if self.is_stuck {
            std::future::pending().await
        }
    }
}

#[test]
fn a_boxed_function_holds_what_it_does_not_use_until_it_is_dropped() {
    let held = Arc::new(());
    let mut waiting = Box::pin(
        Holder {
            is_stuck: true,
            _held: held.clone(),
        }
        .wait(held.clone()),
    );
    assert_eq!(
        (waiting.as_mut().now_or_never(), Arc::strong_count(&held)),
        (None, 3)
    );
    drop(waiting);
    assert_eq!(Arc::strong_count(&held), 1);
}

#[test]
fn a_boxed_function_takes_patterns_and_borrows_and_returns_early() {
    #[boxed]
    async fn sum(
        words: &mut Vec<&str>,
        (mut total, factor): (u8, &u8),
    ) -> Result<u8, ParseIntError> {
        while let Some(word) = words.pop() {
            total += word.parse::<u8>()? * factor;
        }
        Ok(total)
    }
    let mut words = vec!["2", "x", "3"];
    assert!(matches!(
        sum(&mut words, (1, &10)).now_or_never(),
        Some(Err(_))
    ));
    assert_eq!(sum(&mut words, (1, &10)).now_or_never(), Some(Ok(21)));
}

#[tokio::test]
async fn blocking_work_runs_without_being_awaited_and_reports_a_panic() {
    let (sender, received) = tokio::sync::oneshot::channel();
    drop(spawn_blocking(move || sender.send(1)));
    assert_eq!(received.await, Ok(1));
    assert_eq!(spawn_blocking(|| "done").await.ok(), Some("done"));
    assert!(
        spawn_blocking::<()>(|| panic!("on purpose"))
            .await
            .is_err_and(|error| error.is_panic())
    );
}

#[tokio::test]
async fn a_task_runs_on_the_runtime_that_it_is_given() {
    let other = tokio::runtime::Builder::new_multi_thread()
        .thread_name("other")
        .build()
        .expect("a runtime");
    let name = spawn_on(other.handle(), async {
        std::thread::current().name().map(str::to_owned)
    })
    .await;
    other.shutdown_background();
    assert_eq!(name.expect("it ends").as_deref(), Some("other"));
}
