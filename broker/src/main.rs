//! The `kelda` binary: the broker, its command line and its load generator.

mod memory;

/// musl's own allocator costs a multiple, and the system's keeps more of what it once had.
#[global_allocator]
static ALLOCATOR: memory::Allocator = memory::Allocator;

fn main() -> std::process::ExitCode {
    if let Some(file) = kelda_sasl::kerberos_config() {
        #[allow(
            unsafe_code,
            reason = "MIT Kerberos finds its configuration only in the environment"
        )]
        // SAFETY: the process has no other thread yet.
        unsafe {
            std::env::set_var("KRB5_CONFIG", file)
        };
    }
    kelda_tools::version::set(kelda_version::of_build!());
    broker::set_allocator_purge(memory::purge);
    broker::cli::main()
}
