//! Tests of batching, ordering and backpressure in the outbox.

use futures_util::{FutureExt, StreamExt};

use super::sending::LIFO_THRESHOLD;
use super::*;

/// A test message: its ping number and its items. An item's value is also its weight.
#[derive(Debug, PartialEq)]
struct Message(u64, Vec<usize>);

const DRAINING: u64 = u64::MAX;

impl Frame for Message {
    type Item = usize;

    fn weight(item: &usize) -> usize {
        *item
    }

    fn cut(item: &mut usize, bytes: usize) -> Option<usize> {
        *item = item.checked_sub(bytes).filter(|remaining| *remaining > 0)?;
        Some(bytes)
    }

    fn assemble(control: ControlFields, items: Vec<usize>) -> Self {
        let first = if control.draining {
            DRAINING
        } else {
            control.ping
        };
        Self(first, items)
    }
}

fn pair(items: usize, bytes: usize) -> (Outbox<Message>, OutboxStream<Message>) {
    with_budget((items, bytes), MAX, false)
}

const MAX: usize = 1 << 30;

/// An outbox with a budget of `max` unsent bytes.
fn with_budget(
    (items, bytes): (usize, usize),
    max: usize,
    in_parts: bool,
) -> (Outbox<Message>, OutboxStream<Message>) {
    let unsent = Unsent::new(max);
    let policy = QueuePolicy::Count { unsent, in_parts };
    outbox(BatchLimits { items, bytes }, SendMetrics::unseen(), policy)
}

/// An outbox that treats odd items as cancelled.
fn with_cancellation(items: usize) -> (Outbox<Message>, OutboxStream<Message>) {
    let limits = BatchLimits {
        items,
        bytes: usize::MAX,
    };
    let filter: QueueFilter<usize> = Arc::new(|items| items.retain(|item| item % 2 == 0));
    outbox(limits, SendMetrics::unseen(), QueuePolicy::Review(filter))
}

#[tokio::test]
async fn cancelled_items_are_not_sent_and_cause_no_empty_message() {
    let (outbox, mut sending) = with_cancellation(2);
    outbox.push_all([1, 3, 5, 6, 8, 7]);
    assert_eq!(sending.next().await, Some(Message(0, vec![6])));
    outbox.ping(9);
    assert_eq!(sending.next().await, Some(Message(9, vec![8])));
    outbox.push(11);
    assert_eq!(sending.next().now_or_never(), None);
    outbox.ping(10);
    assert_eq!(sending.next().await, Some(Message(10, vec![])));
}

#[tokio::test]
async fn cancellations_grow_the_queue_to_at_most_twice_its_live_items() {
    let (outbox, _sending) = with_cancellation(2);
    outbox.push_all((0..3_000).map(|item| item * 2));
    for _ in 0..100_000 {
        outbox.push(1);
        assert!(outbox.state.lock().queue.len() <= 6_001);
    }
    assert!(outbox.state.lock().waiting_bytes < (0..3_000).sum::<usize>() * 2 + 6_001);
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_lifo_during_a_backlog() {
    let (outbox, mut sending) = with_cancellation(2);
    outbox.push_all([2, 4, 6, 8, 10, 12, 14, 16]);
    assert_eq!(sending.next().await, Some(Message(0, vec![2, 4])));
    tokio::time::advance(LIFO_THRESHOLD).await;
    assert_eq!(sending.next().await, Some(Message(0, vec![6, 8])));
    tokio::time::advance(Duration::from_millis(1)).await;
    assert_eq!(sending.next().await, Some(Message(0, vec![14, 16])));
    assert_eq!(sending.next().await, Some(Message(0, vec![10, 12])));
    outbox.push_all([18, 20, 22]);
    assert_eq!(sending.next().await, Some(Message(0, vec![18, 20])));
}

#[tokio::test]
async fn queued_items_are_batched_within_the_message_limits() {
    let (outbox, mut sending) = pair(3, 100);
    assert!(outbox.push_all([1, 2, 3, 4]));
    assert_eq!(sending.next().await, Some(Message(0, vec![1, 2, 3])));
    assert!(outbox.push_all([90, 7, 500, 1]));
    assert_eq!(sending.next().await, Some(Message(0, vec![4, 90])));
    assert_eq!(sending.next().await, Some(Message(0, vec![7])));
    assert_eq!(
        sending.next().await,
        Some(Message(0, vec![500])),
        "one item is always sent"
    );
    assert_eq!(sending.next().await, Some(Message(0, vec![1])));
    assert_eq!(sending.next().now_or_never(), None);
}

#[tokio::test]
async fn a_waiting_stream_is_woken_by_items_pings_and_the_end() {
    let (outbox, mut sending) = pair(3, 100);
    let producer = async {
        tokio::task::yield_now().await;
        outbox.push(1);
        tokio::task::yield_now().await;
        outbox.ping(7);
        tokio::task::yield_now().await;
        outbox.close();
    };
    let (messages, ()) = tokio::join!(sending.by_ref().collect::<Vec<_>>(), producer);
    assert_eq!(messages, [Message(0, vec![1]), Message(7, vec![])]);
    assert!(!outbox.push(2), "nothing is queued on an ended stream");
}

#[tokio::test]
async fn pings_and_shutdown_notices_bypass_queued_items() {
    let (outbox, mut sending) = pair(1, 100);
    outbox.push_all([1, 2, 3]);
    outbox.ping(7);
    assert_eq!(sending.next().await, Some(Message(7, vec![1])));
    outbox.drain();
    assert_eq!(sending.next().await, Some(Message(DRAINING, vec![2])));
    assert_eq!(sending.next().await, Some(Message(0, vec![3])));
}

#[tokio::test]
async fn large_items_are_sent_sequentially_in_parts_interleaved_with_small_ones() {
    let (outbox, mut sending) = with_budget((10, 100), MAX, true);
    outbox.push_all([525, 1, 220, 99, 2, 200]);
    outbox.ping(7);
    assert_eq!(sending.next().await, Some(Message(7, vec![1, 99, 25])));
    assert_eq!(sending.next().await, Some(Message(0, vec![2, 200])));
    outbox.push_all([3]);
    assert_eq!(sending.next().await, Some(Message(0, vec![3, 200])));
    assert_eq!(sending.next().await, Some(Message(0, vec![100])));
    assert_eq!(sending.next().await, Some(Message(0, vec![200])));
    assert_eq!(sending.next().await, Some(Message(0, vec![20])));
    assert_eq!(sending.next().await, Some(Message(0, vec![200])), "whole");
    assert_eq!(sending.next().now_or_never(), None);
    let unsent = outbox.policy.unsent().unwrap();
    assert_eq!((unsent.bytes(), outbox.state.lock().waiting_bytes), (0, 0));
}

const HALF: usize = 1 << 20;

#[tokio::test]
async fn a_pusher_waits_until_enough_is_sent_or_the_reader_is_gone() {
    let (outbox, mut sending) = with_budget((1, HALF), 2 * HALF, false);
    outbox.push_all([HALF / 2, HALF / 2]);
    assert_eq!(outbox.room().now_or_never(), None);
    let (_, sent) = tokio::join!(outbox.room(), sending.next());
    assert_eq!(sent, Some(Message(0, vec![HALF / 2])));
    outbox.push_all([HALF]);
    let drop_stream = async {
        tokio::task::yield_now().await;
        drop(sending);
    };
    tokio::join!(outbox.room(), drop_stream);
    assert!(!outbox.push(1));
    assert_eq!(outbox.policy.unsent().unwrap().bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn backpressure_waits_only_for_a_reader_that_makes_progress() {
    let (outbox, mut sending) = with_budget((1, HALF), 2 * HALF, false);
    outbox.push_all([HALF / 2; 4]);
    assert_eq!(outbox.push_in_turn(HALF).await, Err(HALF), "reader stalled");
    let slow_reader = async {
        let mut read = Vec::new();
        for _ in 0..7 {
            tokio::time::sleep(READER_TIMEOUT * 2 / 3).await;
            read.extend(sending.next().await.unwrap().1);
        }
        read
    };
    let push = |item| outbox.push_in_turn(item);
    let (one, two, three, read) = tokio::join!(push(1), push(2), push(3), slow_reader);
    assert_eq!((one, two, three), (Ok(()), Ok(()), Ok(())));
    let half = HALF / 2;
    assert_eq!(read, [half, half, half, half, 1, 2, 3], "in their order");
    assert_eq!(
        outbox.policy.unsent().unwrap().bytes(),
        0,
        "nothing is held"
    );
}
