//! A log is copied to another directory while it is appended to, truncated, compacted and trimmed.
//! The copy must either be refused or equal its source.

use protocol_compat::ids::{Offset, Timestamp};

use super::compaction::{MAP_BYTES, Pairs, config, order};
use super::node::{NOW, TOPIC, UNIQUE, formatted, open_dir, partition};
use super::power_loss::Dice;
use super::testkit::{T, marker};
use crate::copy::LogCopy;
use crate::log::ReadError;
use crate::testkit::seeds;

/// Copies one slice as a move does. Returns false if the move has to start again.
fn step(copy: &mut LogCopy, source: &mut T) -> bool {
    if !copy.follows(&source.log) {
        return false;
    }
    let from = copy.end().max(source.log.log_start_offset());
    match source.log.read(from, 200, source.log.written(), true) {
        Ok(slice) => copy.take(&slice, NOW).expect("copied"),
        Err(ReadError::Cold(cold)) => cold.warm().expect("read"),
        Err(error) => panic!("{error}"),
    }
    true
}

fn append(source: &mut T, dice: &mut Dice, producers: &mut i64) {
    source.run();
    let value = format!("value {}", dice.roll(1 << 30));
    if dice.chance(75) {
        source.put(&format!("key {}", dice.roll(3)), dice.chance(50).then_some(&value));
        return;
    }
    // Each transaction has a producer of its own, so that a truncation cannot break its sequence.
    *producers += 1;
    let (id, records) = (*producers, [(b"t".as_slice(), Some(value.as_bytes()))]);
    let (producer, timestamp) = (Some((id, 0, 0)), source.now);
    source.pairs(Pairs {
        records: &records,
        producer,
        timestamp,
        transactional: true,
        ..Pairs::default()
    });
    source.put("between", Some(&value));
    source.append_batch(marker(id, 0, dice.chance(50), timestamp));
}

/// Returns whether the copy was completed.
fn run(seed: u64) -> bool {
    let (mut dice, mut source, mut producers) = (Dice::new(seed), T::new(config()), 0);
    let target = open_dir(&formatted(seed)).expect("opened");
    let mut copy = target.begin_copy(&partition(), TOPIC, config(), UNIQUE, NOW).expect("begun");
    (0..12).for_each(|_| append(&mut source, &mut dice, &mut producers));
    for _ in 0..30 {
        let (start, end) = (source.log.log_start_offset().0, source.log.written().0);
        let offset = Offset(start + dice.roll((end - start + 1).cast_unsigned()).cast_signed());
        source.now += 400;
        match dice.roll(40) {
            0 => source.log.truncate_to(offset),
            1 => _ = source.log.start_cleaning(order(source.now, MAP_BYTES)),
            2..=4 if !source.log.is_cutting() => {
                source.log.advance_log_start(offset);
                source.log.start_retention(Timestamp(source.now));
            }
            5..=12 => append(&mut source, &mut dice, &mut producers),
            13..=20 => source.log.next_io().into_iter().for_each(|io| source.carry_out(io)),
            _ if step(&mut copy, &mut source) => {}
            _ => return false,
        }
    }
    source.run();
    if copy.take_rest(&mut source.log, NOW).is_err() {
        return false;
    }
    target.finish_copy(&partition(), copy).expect("renamed");
    let mut moved = T::new(config());
    moved.log = target.open_log(&partition(), TOPIC, config(), UNIQUE, NOW).expect("opened").0;
    let start = source.log.log_start_offset();
    assert_eq!(moved.log.log_start_offset(), start, "seed {seed}");
    assert_eq!(moved.batches(start.0), source.batches(start.0), "seed {seed}");
    assert!(moved.log.last_stable_offset() >= source.log.last_stable_offset(), "seed {seed}");
    true
}

#[test]
fn a_copy_is_refused_or_equals_its_source() {
    let seeds = seeds(0..1_000);
    let (count, completed) = (seeds.clone().count(), seeds.filter(|seed| run(*seed)).count());
    // A replay of a few seeds may have only one outcome.
    let has_both_outcomes = (count / 10..count * 9 / 10).contains(&completed);
    assert!(has_both_outcomes || count < 100, "{completed} of {count} copies were completed");
}
