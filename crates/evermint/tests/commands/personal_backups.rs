//! The personal replica comes back from its backups, with the command that `up` prints.

use evermint_ports::free_port;

use crate::test_env::{cli, run_with_input};

#[test]
fn a_change_just_before_down_survives_the_loss_of_the_data() {
    let script = r#"trap '"$evermint" down' EXIT; PATH=$(dirname "$evermint"):$PATH
        evermint up --api-listen 127.0.0.1:$port --peer-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0
        evermint provider create late --type generic --credential KEY=value
        evermint down
        rm -r ~/.evermint/evermint-data
        restore=$(evermint up 2>&1 | grep -o 'evermint cluster restore[^`]*')
        $restore 2>&1
        evermint up
        evermint provider list"#;
    let home = tempfile::tempdir().unwrap();
    let mut shell = cli()
        .at_home(home.path())
        .with("evermint", env!("CARGO_BIN_EXE_evermint"))
        .with("port", free_port().to_string())
        .shell();
    let output = run_with_input(shell.args(["-ec", script]), "")
        .succeeds()
        .out;

    let (_, restored) = output.split_once("start it with `evermint up`").unwrap();
    assert!(restored.contains("late"), "{output}");
    assert!(!output.contains("other settings"), "{output}");
}
