//! Tests the order in which requests begin, end and are answered.

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::*;

/// The steps of requests with names of one letter: in lower case when one begins, and in upper case when it ends.
#[derive(Default)]
struct Steps(Mutex<String>);

impl Steps {
    /// Adds a request that waits until the returned sender is dropped.
    fn push<'a>(&'a self, pipeline: &mut Pipeline<'a>, name: char, uses: &[(u64, Manner)]) -> oneshot::Sender<()> {
        let (sender, dropped) = oneshot::channel();
        let uses = uses.iter().map(|&(key, manner)| KeyUse { key, manner }).collect();
        pipeline.push(uses, Size { requests: 1, bytes: 10 }, async move {
            self.0.lock().push(name);
            let _ = dropped.await;
            self.0.lock().push(name.to_ascii_uppercase());
            name.to_string().into_bytes()
        });
        sender
    }

    /// Runs the requests as far as they get. Returns the new steps and the new responses.
    fn run(&self, pipeline: &mut Pipeline<'_>) -> [String; 2] {
        let mut output = Vec::new();
        (0..10).for_each(|_| pipeline.run(&mut Context::from_waker(Waker::noop())));
        pipeline.take(&mut output);
        [std::mem::take(&mut *self.0.lock()), String::from_utf8(output).unwrap()]
    }
}

#[test]
fn requests_for_different_keys_end_in_any_order_and_are_answered_in_order() {
    let steps = Steps::default();
    let mut pipeline = Pipeline::default();
    let a = steps.push(&mut pipeline, 'a', &[(1, Manner::Alone)]);
    pipeline.push_responses(b"-".to_vec());
    drop(steps.push(&mut pipeline, 'b', &[(2, Manner::Alone)]));
    assert_eq!(steps.run(&mut pipeline), ["abB", ""]);
    assert_eq!((pipeline.size.requests, pipeline.size.bytes), (3, 21));
    drop(a);
    assert_eq!(steps.run(&mut pipeline), ["A", "a-b"]);
    assert!(pipeline.is_empty() && pipeline.last.is_empty());
    assert_eq!((pipeline.size.requests, pipeline.size.bytes), (0, 0));
}

#[test]
fn queries_for_one_key_begin_together_but_not_beside_a_change() {
    let steps = Steps::default();
    let mut pipeline = Pipeline::default();
    let a = steps.push(&mut pipeline, 'a', &[(1, Manner::Query)]);
    drop(steps.push(&mut pipeline, 'b', &[(1, Manner::Query)]));
    let c = steps.push(&mut pipeline, 'c', &[(1, Manner::Alone)]);
    let d = steps.push(&mut pipeline, 'd', &[(1, Manner::Query)]);
    drop(steps.push(&mut pipeline, 'e', &[(1, Manner::Query)]));
    assert_eq!(steps.run(&mut pipeline), ["ab", ""]);
    drop(a);
    assert_eq!(steps.run(&mut pipeline), ["ABc", "ab"]);
    drop(c);
    assert_eq!(steps.run(&mut pipeline), ["CdeE", "c"]);
    drop(d);
    assert_eq!(steps.run(&mut pipeline), ["D", "de"]);
}

#[test]
fn a_request_follows_the_earlier_ones_for_each_of_its_keys() {
    let steps = Steps::default();
    let mut pipeline = Pipeline::default();
    let a = steps.push(&mut pipeline, 'a', &[(1, Manner::Queued(1))]);
    let b = steps.push(&mut pipeline, 'b', &[(1, Manner::Queued(1)), (2, Manner::Query), (1, Manner::Queued(2))]);
    drop(steps.push(&mut pipeline, 'c', &[(2, Manner::Query)]));
    drop(steps.push(&mut pipeline, 'd', &[(1, Manner::Queued(1))]));
    assert_eq!(steps.run(&mut pipeline), ["a", ""]);
    drop(a);
    assert_eq!(steps.run(&mut pipeline), ["AbcC", "a"]);
    drop(b);
    assert_eq!(steps.run(&mut pipeline), ["BdD", "bcd"]);
}
