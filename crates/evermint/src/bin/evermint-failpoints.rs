//! The `evermint` program of the tests, with failpoints, which pretends to be the next version.
//! Never released.

fn main() -> std::process::ExitCode {
    evermint::cli::main()
}
