//! The containers and container methods that 0.1.2 added.

use rumormill_core::data_type::{Link, Linked};
use rumormill_core::storage::{Arena, Buf, GrowingBuf, Heap, HeapBuf, Index, LinearIndex, Storage as _, Texts};

pub fn containers() {
    fn linked<T: Linked>() {}
    linked::<Link>();

    let mut buf = GrowingBuf::<u8, 2>::with_limit(4);
    println!("buffer: {:?} {} {:?} {:?}", buf.push(1), buf.extend_all(&[2, 3, 4]), buf.push(5), (buf.limit(), buf.room()));
    buf.truncate(1);
    buf.clear();
    buf.fill_to(2, 7);
    *buf.grown_to(2, 0).unwrap() = 9;
    println!("contents: {:?}", &buf.clone()[..]);
    let _: GrowingBuf<u8, { usize::MAX }> = HeapBuf::<u8>::with_limit(1);

    let hash = |slot: u32| u64::from(slot).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut index = LinearIndex::with_limit(1_000);
    let inserted = (0..1_000).all(|slot| index.insert(hash(slot), slot, hash));
    index.remove(hash(5), 5, hash);
    index.prefetch(&[hash(6)]);
    println!("index: {inserted} {:?}", [5, 6, 999].map(|slot| index.find(hash(slot), |found| found == slot)));

    let mut arena = Arena::with_limits(&Heap::LIMITS);
    let span = arena.append("hello", 0).unwrap();
    let expected = if arena.overwrite(&span, "world") { "world" } else { "hello" };
    println!("arena: {}", arena.bytes(&span) == expected.as_bytes());
    arena.release(&span);
    arena.trim();
}
