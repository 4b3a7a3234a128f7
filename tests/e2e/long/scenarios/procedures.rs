//! Procedures of the documentation that need several hosts, or a host without a network. Their
//! commands run as they are written, in namespaces.

use std::process::Command;

use evermint_harness::evermint;
use evermint_harness::launch;

const OPERATIONS: &str = include_str!("../../../../docs/guides/operations.md");
const TRANSPORT: &str = include_str!("../../../../docs/guides/run-a-cluster.md");

/// Restores a scheduled backup while the cluster runs.
const DRILL: &str = r#"
mount -t tmpfs tmpfs /var/backups
mkdir /var/backups/evermint
ip link set lo up
evermint keygen --out kek
evermint cluster init
serve="evermint serve --kek-file kek --insecure-loopback"
$serve &
until evermint health; do sleep 0.2; done
evermint provider create from-backup --type generic >created
kill $!
wait $!
echo "$SCHEDULE" >evermint.toml
$serve --config evermint.toml &
until ls /var/backups/evermint/evermint-*.backup; do sleep 0.2; done
export EVERMINT_GATEWAY=http://127.0.0.1:1
eval "$DRILL"
"#;

/// Starts three hosts on a bridge, and a replica on each.
const HOSTS: &str = r#"
printf '10.0.0.1 a\n10.0.0.2 b\n10.0.0.3 c\n' >hosts
mount --bind hosts /etc/hosts
mount -t tmpfs tmpfs /run
ip link add name switch type bridge
ip link set dev switch up
evermint keygen --out kek
openssl rand -hex 32 > admin-token && chmod 600 admin-token
openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.crt -subj /CN=evermint \
    -addext subjectAltName=DNS:a,DNS:b,DNS:c -addext basicConstraints=CA:FALSE
cp api.crt ca.crt
while read -r address host; do
    ip netns add $host
    ip link add name $host type veth peer name eth0 netns $host
    ip link set dev $host master switch up
    ip -n $host address add $address/24 dev eth0
    ip -n $host link set dev eth0 up
    ip -n $host link set dev lo up
    mkdir $host
    cp kek admin-token api.key api.crt ca.crt $host
done <hosts

at() { (cd $1; HOST=$1 nsenter --net=/run/netns/$1 sh -ec "$2"); }
at a "$SERVE" &
at b "$SERVE" 2>&1 | grep 'a join token is required' &
b=$!
at c "$SERVE" 2>&1 | grep 'a join token is required' &
wait $b
wait $!
for host in b c; do
    at a "$(echo "$JOIN" | sed s/b.join/$host.join/)"
    mv a/$host.join $host/join-token
    at $host "$SERVE" &
done
until at a "$STATUS" | grep '1 of 3 voters can fail'; do sleep 1; done
"#;

/// The commands in a section; one text for each block of a language.
fn blocks(page: &'static str, section: &str, language: &str) -> Vec<&'static str> {
    let section = page.split("\n## ").find(|part| part.starts_with(section));
    let blocks = section.expect("the page has the section").split("```");
    let blocks = blocks.skip(1).step_by(2);
    blocks.filter_map(|b| b.strip_prefix(language)).collect()
}

/// Runs a script as root of new namespaces, where it can change mounts and networks, and returns
/// its output. Its processes end with it.
fn run(script: &str, variables: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().expect("a directory");
    let program = evermint().parent().expect("a program is in a directory");
    let path = std::env::var("PATH").expect("there is a PATH");
    let output = launch::isolate(&mut Command::new("unshare"), dir.path())
        .args(["--map-root-user", "--mount", "--net", "--pid", "--fork"])
        .args(["--kill-child", "timeout", "120", "sh", "-ec", script])
        .env("PATH", format!("{}:{path}", program.display()))
        .envs(variables.iter().copied())
        .current_dir(dir.path())
        .output()
        .expect("unshare is part of util-linux");
    let [out, err] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    assert!(output.status.success(), "{}\n{out}\n{err}", output.status);
    out
}

#[test]
fn a_scheduled_backup_is_tested_while_the_cluster_runs() {
    let schedule = blocks(OPERATIONS, "Scheduled backups", "toml").concat();
    let drill = blocks(OPERATIONS, "Test a backup", "sh").concat();
    let shown = run(DRILL, &[("SCHEDULE", &schedule), ("DRILL", &drill)]);
    let (_, restored) = shown
        .rsplit_once("new cluster of one replica")
        .unwrap_or_else(|| panic!("{shown}"));
    for words in ["from-backup", "0 of 1 voters can fail"] {
        assert!(restored.contains(words), "{words}: {shown}");
    }
}

#[test]
fn three_hosts_become_a_cluster() {
    let serve = blocks(TRANSPORT, "Start replicas without systemd", "sh")[0];
    let join = blocks(TRANSPORT, "Install hosts by hand", "sh")[1];
    // "Only the names in the two `advertise` options differ."
    let serve = serve.replace("-advertise https://a:", "-advertise https://$HOST:");
    let serve = serve.replace("-advertise a:", "-advertise $HOST:");
    assert_eq!(serve.matches("$HOST").count(), 2, "{serve}");
    let (options, _) = join.split_once("cluster join-token").expect("the command");
    let status = format!("{options} cluster status");
    run(
        HOSTS,
        &[("SERVE", &serve), ("JOIN", join), ("STATUS", &status)],
    );
}
