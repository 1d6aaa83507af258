//! Seeds of simulated clusters.

use std::panic::{AssertUnwindSafe, catch_unwind};

use storage::testkit::seeds;

use super::{Planted, Sim};

const STEPS: u64 = 2_000;

fn holds(seed: u64, planted: Planted) -> bool {
    let run = AssertUnwindSafe(|| Sim::new(seed, planted).run(STEPS));
    catch_unwind(run).is_ok()
}

#[test]
fn replicas_agree_under_faults() {
    for seed in seeds(0..100) {
        assert!(holds(seed, Planted::Nothing), "KELDA_SEEDS={seed}-{} shows it again", seed + 1);
    }
}

#[test]
fn the_simulation_notices_what_is_wrong() {
    let missed: Vec<_> = [
        (Planted::KeepsItsEnd, 0),
        (Planted::SkipsSync, 0),
        (Planted::CountsProposalsEarly, 1),
        (Planted::ForgetsProposals, 774),
        (Planted::RefusesWhatIsStaged, 264),
        (Planted::ElectsAnyone, 2),
    ]
    .into_iter()
    .filter(|(planted, seed)| {
        let found = seeds(*seed..seed + 1).find(|seed| !holds(*seed, *planted));
        println!("{planted:?} is found with seed {found:?}");
        found.is_none()
    })
    .collect();
    assert!(missed.is_empty(), "{missed:?}");
}
