//! The `moim-sim` command. Its code is in the library, so that the tests compile the simulator only once.

fn main() -> std::process::ExitCode {
    moim_sim::cli::main()
}
