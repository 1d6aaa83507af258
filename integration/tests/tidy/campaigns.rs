//! `make sim` runs every simulation, and each simulation takes its seeds from the one parser.

use integration::harness::repository;

use super::{read, tracked};

/// The paths, as `FILE::TEST`, of the tests that ask for their seeds.
fn simulations() -> Vec<String> {
    let (root, mut found) = (repository(), Vec::new());
    for file in tracked(&["rs"]).iter().filter(|it| !it.starts_with(root.join("integration"))) {
        let module = file.with_extension("").display().to_string().replace('/', "::");
        for test in read(file).split("#[test]\nfn ").skip(1) {
            let (name, body) = test.split_once('(').expect("a function");
            let body = body.split("\n}\n").next().unwrap_or_default();
            if body.contains("seeds(0..") || body.contains("each_seed(") {
                found.push(format!("{module}::{name}"));
            }
        }
    }
    found
}

#[test]
fn make_sim_runs_every_simulation() {
    let makefile = read(&repository().join("integration/campaigns.mk"));
    let targets = makefile.lines().find_map(|line| line.strip_prefix("sim: ")).expect("a target");
    let recipes = targets.split(' ').take_while(|it| *it != "##").map(|target| {
        let mut lines = makefile.lines().skip_while(|it| !it.starts_with(&format!("{target}:")));
        let recipe = lines.nth(1).expect("a recipe");
        recipe.strip_prefix("\tKELDA_SEEDS=$(SEEDS) $(SIM_TESTS) ").expect("the usual recipe")
    });
    let filters = Vec::from_iter(recipes.flat_map(|it| it.split(' ')));
    let mut missing = simulations();
    assert!(missing.len() > 30, "{missing:?}");
    missing.retain(|test| !filters.iter().any(|filter| test.contains(filter)));
    assert_eq!(missing, [""; 0]);
}

#[test]
fn one_file_reads_the_seeds() {
    let quoted = format!("\"KELDA_{}\"", "SEEDS");
    let readers = tracked(&["rs"]).into_iter().filter(|file| read(file).contains(&quoted));
    assert_eq!(Vec::from_iter(readers), [repository().join("storage/src/testkit.rs")]);
}
