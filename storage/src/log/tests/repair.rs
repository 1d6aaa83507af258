//! Offline repair salvages every intact batch, and both kinds of repair survive a crash.

use std::sync::Arc;

use protocol_compat::ids::Offset;

use super::node::{
    Harm, Node, ROOT, Stop, UNIQUE, config, files, files_in, open_dir, truncate_damaged,
};
use super::testkit::DIR;
use crate::dirs::DirError;
use crate::dirs::OfflineDir;
use crate::disk::FileSystem;
use crate::disk::sim::{PowerLoss, SimDisk};
use crate::format::names::MANIFEST;

fn tool(disk: &SimDisk) -> OfflineDir {
    OfflineDir::lock(Arc::new(disk.clone()), ROOT.as_ref()).expect("locked")
}

#[test]
fn a_repair_loses_only_the_offsets_that_it_reports_and_keeps_transaction_outcomes() {
    let committed = Node::filled().view().expect("readable").committed();
    for stop in [Stop::Clean, Stop::Kill] {
        let stopped = Node::filled().stop(stop);
        for (path, bytes) in files(&stopped, ".log") {
            for harm in Harm::all(&path, &bytes) {
                let (disk, case) = (stopped.kill(), format!("{stop:?} {path:?} {harm:?}"));
                harm.apply(&disk, &path);
                let before = files(&disk, "");
                let planned = tool(&disk).inspect(DIR.as_ref()).expect(&case);
                assert_eq!(files(&disk, ""), before, "{case}");
                let (found, stray) = tool(&disk).repair(DIR.as_ref(), UNIQUE).expect(&case);
                assert_eq!(found.lost, planned.lost, "{case}");
                if let Some(stray) = stray {
                    assert_eq!(
                        files_in(&disk, &stray, ".log").values().next(),
                        before.get(&path),
                        "{case}"
                    );
                }
                if let Harm::Flip(_) = harm {
                    assert!(
                        found.lost.iter().map(|it| it.end.0 - it.start.0).sum::<i64>() <= 2,
                        "{case}"
                    );
                }
                let disk = disk.power_loss(PowerLoss::DropUnsynced);
                let again = tool(&disk).inspect(DIR.as_ref()).expect(&case);
                assert!(
                    again.damage.is_empty() && again.rebuildable.is_empty(),
                    "{case} {again:?}"
                );
                let view = Node::start(&disk, config()).and_then(|mut it| it.view()).expect(&case);
                assert_eq!(view.offsets, [4, 52, 52].map(Offset), "{case}");
                let mut expected = committed.clone();
                expected.retain(|offset| !found.lost.iter().any(|lost| lost.contains(offset)));
                expected.retain(|it| {
                    !found
                        .notes
                        .iter()
                        .any(|note| note.contains(&format!("offset {it} is unknown")))
                });
                assert_eq!(view.committed(), expected, "{case}");
            }
        }
    }
}

#[test]
fn a_repair_restores_the_header_fields_outside_the_crc() {
    let stopped = Node::filled().stop(Stop::Clean);
    let segments = files(&stopped, ".log");
    for position in 0..17 {
        let disk = stopped.kill();
        Harm::Flip(position).apply(&disk, segments.keys().nth(1).expect("a segment"));
        let (found, _) = tool(&disk).repair(DIR.as_ref(), UNIQUE).expect("repaired");
        assert_eq!((found.damage.len(), found.lost.len()), (1, 0), "{position}");
        assert_eq!(files(&disk, ".log"), segments);
    }
}

#[test]
fn a_repair_rebuilds_derived_files() {
    let stopped = Node::filled().stop(Stop::Clean);
    for path in files_in(&stopped, DIR.as_ref(), "")
        .into_keys()
        .filter(|it| it.extension().is_none_or(|it| it != "log"))
    {
        let disk = stopped.kill();
        Harm::Flip(0).apply(&disk, &path);
        let (found, stray) = tool(&disk).repair(DIR.as_ref(), UNIQUE).expect("repaired");
        assert_eq!((found.rebuildable, stray), (vec![path], None));
        assert!(tool(&disk).inspect(DIR.as_ref()).expect("read").rebuildable.is_empty());
    }
}

#[test]
fn the_offsets_of_a_missing_partition_are_not_reused() {
    let disk = Node::filled().stop(Stop::Kill);
    disk.remove_dir_all(DIR.as_ref()).expect("removed");
    let [dir] = &tool(&disk).partitions().expect("listed")[..] else { panic!("one partition") };
    let (found, _) = tool(&disk).repair(dir, UNIQUE).expect("repaired");
    assert_eq!(found.lost.first(), Some(&(Offset(4)..Offset(52))));
    let node = Node::start(&disk, config()).expect("started");
    assert_eq!(node.log.written(), Offset(52));
    assert!(matches!(
        OfflineDir::lock(Arc::new(disk), ROOT.as_ref()),
        Err(DirError::Locked { .. })
    ));
}

#[test]
fn a_repair_that_a_power_loss_interrupts_can_be_repeated() {
    for (is_offline, has_manifest) in [(true, true), (true, false), (false, true), (false, false)] {
        let stopped = Node::filled().stop(Stop::Clean);
        Harm::Flip(400).apply(&stopped, files(&stopped, ".log").keys().nth(1).expect("a segment"));
        if !has_manifest {
            Harm::Remove.apply(&stopped, &std::path::Path::new(DIR).join(MANIFEST));
        }
        let repair = |disk: &SimDisk| {
            if is_offline {
                return tool(disk).repair(DIR.as_ref(), UNIQUE).is_ok();
            }
            open_dir(disk).and_then(|dir| truncate_damaged(&dir)).is_ok()
        };
        let view = |disk: &SimDisk| Node::start(disk, config()).and_then(|mut it| it.view());
        let whole = stopped.kill();
        assert!(repair(&whole));
        let (changes, expected) = (whole.changes(), view(&whole).expect("readable"));
        for change in 0..changes {
            let disk = stopped.kill();
            disk.power_off_at(change);
            repair(&disk);
            let (disk, case) = (
                disk.power_loss(PowerLoss::Random),
                format!("{is_offline} {has_manifest} {change}"),
            );
            assert!(repair(&disk), "{case}");
            assert_eq!(view(&disk).expect(&case), expected, "{case}");
        }
    }
}
