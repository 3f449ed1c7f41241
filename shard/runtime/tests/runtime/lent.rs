//! Tests of lending a core's buffers to other threads.

use crate::harness::run;
use pyralog_runtime::buffer::{BufferMut, Slice, in_use_bytes, lend};
use pyralog_runtime::channel::{Dropped, oneshot};
use std::sync::mpsc;

fn slice(len: usize, value: u8) -> Slice {
    let mut buffer = BufferMut::with_capacity(len);
    buffer.extend_with(len, value);
    buffer.freeze().into()
}

#[test]
fn lent_bytes_lie_where_the_slices_do_and_the_last_of_them_wakes_the_core() {
    run(|_| async {
        let before = in_use_bytes();
        let (held, given_back) = oneshot::<()>();
        let slices = vec![slice(9000, 1), Slice::empty(), slice(5000, 2).slice(1000..1007)];
        let places: Vec<_> = slices.iter().map(|slice| slice.as_ptr().addr()).collect();
        let lent = lend(slices, held);
        let lengths: Vec<_> = lent.iter().map(bytes::Bytes::len).collect();
        assert_eq!(lengths, [9000, 0, 7]);
        assert_eq!((lent[0].as_ptr().addr(), lent[2].as_ptr().addr()), (places[0], places[2]));
        let part = lent[2].slice(3..5);
        let all = std::thread::spawn(move || assert_eq!(lent[0], [1; 9000][..]));
        let reading = std::thread::spawn(move || {
            all.join().unwrap();
            assert_eq!(part, [2; 2][..]);
        });
        assert_eq!(given_back.await, Err(Dropped), "the held value is dropped on the core");
        assert_eq!(in_use_bytes(), before);
        reading.join().unwrap();
    });
}

#[test]
fn lent_bytes_outlive_their_core() {
    let (sender, receiver) = mpsc::channel();
    run(move |_| {
        let sender = sender.clone();
        async move { sender.send(lend(vec![slice(9000, 3)], ())).unwrap() }
    });
    assert_eq!(receiver.recv().unwrap(), [vec![3; 9000]]);
}
