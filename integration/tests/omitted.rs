//! Not a test: tells the user of plain `cargo test` what that command leaves out.

fn main() {
    let is_listing = std::env::args().any(|argument| argument == "--list");
    if !cfg!(feature = "live") && !is_listing {
        println!(
            "\nnote: `cargo test` leaves out all tests that start a broker process, which are in \
             integration/tests/*/.\n      `make test` runs the main ones, and \
             `make test-all` runs all of them.\n"
        );
    }
}
