//! Builds the last release, and prints the path of its program, for the tests in Python.

fn main() {
    let last = include_str!("../../../releases.txt").lines().last();
    let (version, _) = last
        .and_then(|line| line.split_once(' '))
        .expect("a release");
    println!("{}", evermint_harness::release(version).display());
}
