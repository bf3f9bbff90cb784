//! A boxed function behaves like a plain `async fn`.

use std::fmt::Display;
use std::pin::pin;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Waker};

fn poll<T>(future: impl Future<Output = T> + Send) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

struct Guard(u8, Sender<u8>);

impl Drop for Guard {
    fn drop(&mut self) {
        assert!(self.1.send(self.0).is_ok());
    }
}

#[test]
fn unused_arguments_live_until_the_end_and_are_dropped_in_reverse() {
    #[boxed::boxed]
    async fn hold(_first: Guard, _: Guard, pair: (Guard, Guard)) {
        drop(pair.0);
    }
    let (sender, dropped) = channel();
    let guard = |number| Guard(number, sender.clone());
    let future = hold(guard(1), guard(2), (guard(3), guard(4)));
    assert_eq!(dropped.try_iter().count(), 0);
    assert!(poll(future).is_ready());
    assert_eq!(dropped.try_iter().collect::<Vec<_>>(), [3, 4, 2, 1]);
}

#[boxed::boxed]
trait Words: Sync {
    async fn first(&self, skip: (usize, usize)) -> Option<&str>;

    async fn count(&self, others: &mut Vec<&str>, keep: fn(&str) -> bool) -> Box<dyn Display> {
        others.retain(|word| keep(word));
        if others.is_empty() {
            return Box::new("none");
        }
        Box::new(others.len())
    }
}

#[boxed::boxed]
impl Words for String {
    async fn first(&self, (bytes, words): (usize, usize)) -> Option<&str> {
        self.get(bytes..)?.split(' ').nth(words)
    }
}

#[test]
fn methods_of_a_trait_object_borrow_destructure_and_coerce() {
    let words: &dyn Words = &String::from("a b c");
    assert_eq!(poll(words.first((2, 1))), Poll::Ready(Some("c")));
    let mut others = vec!["", "x"];
    assert_eq!(
        poll(words.count(&mut others, str::is_empty)).map(|count| count.to_string()),
        Poll::Ready("1".into())
    );
    assert_eq!(others, [""]);
}
