//! `evermint cluster prepare`: the files that it writes, and those that it must keep.
//!
//! tests/e2e/platforms/test_prepared_hosts.py runs the install script on hosts with systemd.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use evermint::settings::Settings;
use evermint::wire::RunningReplica;
use evermint_harness::{Cli, eventually};
use evermint_ports::free_port;
use tempfile::TempDir;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;

use crate::test_env::{TIMEOUT, cli, start_replica};

const THREE: &str = "127.0.0.1 127.0.0.2 127.0.0.3";
const KEYS: [&str; 4] = ["kek", "admin-token", "ca.crt", "ca.key"];

/// An operator's machine. `ports.toml` gives the hosts ports that nothing else uses.
struct Operator {
    home: TempDir,
    cli: Cli,
    port: u16,
}

impl Operator {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let (port, peer) = (free_port(), free_port());
        let ports = format!("api.listen = '0.0.0.0:{port}'\npeer.listen = '0.0.0.0:{peer}'\n");
        fs::write(home.path().join("ports.toml"), ports).unwrap();
        let cli = cli().at_home(home.path());
        Self { home, cli, port }
    }

    /// Has prepared `hosts` in the directory `prod`.
    fn with_cluster(hosts: &str) -> Self {
        let operator = Self::new();
        operator.prepare(&format!("{hosts} --out prod --config ports.toml"));
        operator
    }

    #[track_caller]
    fn prepare(&self, arguments: &str) -> String {
        let ran = self.cli.run(format!("cluster prepare {arguments}"));
        ran.succeeds().err
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// The hosts in the gateways of the current context.
    fn gateways(&self) -> String {
        let all = self.cli.run("context list -o json").json();
        let urls = all["contexts"][all["current"].as_str().unwrap()]["gateway"].as_array();
        let urls = Vec::from_iter(urls.unwrap().iter().map(|url| url.as_str().unwrap()));
        let port = format!(":{}", self.port);
        urls.join(" ").replace("https://", "").replace(&port, "")
    }

    /// Starts a cluster of one replica with the files of the first host.
    async fn start_first_host(&self, folder: &str) -> RunningReplica {
        let text = self.read(&format!("{folder}/evermint.toml"));
        let folder = self.path(folder).display().to_string();
        let text = text
            .replace("/etc/evermint", &folder)
            .replace("/var/lib/evermint", &folder)
            .replace("/var/backups/evermint", &folder)
            .replace("0.0.0.0", "127.0.0.1");
        let mut settings = Settings::from_toml(&text).unwrap();
        settings.admin_listen.set_port(0);
        settings.cluster.shards = 16;
        evermint_server::new_cluster::init(&settings).await.unwrap();

        let replica = start_replica(settings).await.unwrap();
        eventually("the context works", TIMEOUT, async || {
            let ran = self.cli.run("keys status");
            (ran.code == Some(0)).then_some(()).ok_or(ran.err)
        })
        .await;
        replica
    }
}

/// Each file below `dir`, with its content.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for path in fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}

#[test]
fn the_directory_is_private_and_no_host_gets_the_key_of_the_ca() {
    let operator = Operator::new();
    let output = operator
        .cli
        .run(format!("cluster prepare {THREE} --config ports.toml"));
    let output = format!("{:?}", output.succeeds());

    let dir = operator.path(".config/evermint/clusters/team");
    let ca_key = fs::read(dir.join("ca.key")).unwrap();
    for (path, content) in files(&dir) {
        for private in [&path, path.parent().unwrap()] {
            let mode = private.metadata().unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", private.display());
        }
        assert_eq!(content == ca_key, path == dir.join("ca.key"));
    }
    for secret in ["kek", "admin-token"] {
        assert!(!output.contains(fs::read_to_string(dir.join(secret)).unwrap().trim()));
    }

    let settings = fs::read_to_string(dir.join("127.0.0.1/evermint.toml")).unwrap();
    let settings = Settings::from_toml(&settings).unwrap();
    assert_eq!(settings.bootstrap_expect, None);
    assert_eq!(settings.peers.len(), 3);
    assert!(settings.backup_directory.is_some());
    assert_eq!(operator.gateways(), THREE);
}

/// Apple's requirements for TLS servers are in its article HT210176, and RFC 5280 §4.2.1.1 requires
/// the authority key identifier.
#[test]
fn certificates_suit_strict_clients_and_expire_one_by_one() {
    const DAY: i64 = 86_400;
    let operator = Operator::with_cluster(&format!("{THREE} --name Evermint.Example.com"));

    let mut days = Vec::new();
    for host in THREE.split(' ') {
        let text = operator.read(&format!("prod/{host}/api.crt"));
        let pem = parse_x509_pem(text.as_bytes()).unwrap().1;
        let certificate = pem.parse_x509().unwrap();

        assert!(!certificate.is_ca());
        assert!(
            certificate
                .key_usage()
                .unwrap()
                .unwrap()
                .value
                .digital_signature()
        );
        let usage = certificate.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.server_auth && !usage.client_auth);
        let mut extensions = certificate.iter_extensions().map(|e| e.parsed_extension());
        assert!(extensions.any(|e| matches!(e, ParsedExtension::AuthorityKeyIdentifier(_))));
        let names = certificate
            .subject_alternative_name()
            .unwrap()
            .unwrap()
            .value;
        assert_eq!(
            names.general_names[1..],
            [GeneralName::DNSName("evermint.example.com")]
        );

        let validity = certificate.validity();
        days.push((validity.not_after.timestamp() - validity.not_before.timestamp()) / DAY);
    }
    assert_eq!(days, [821, 791, 761]);
}

#[test]
fn a_later_run_adds_or_renews_a_host_and_keeps_all_else() {
    let operator = Operator::with_cluster(&format!("{THREE} --name evermint.example.com"));
    let before = files(&operator.path("prod"));

    // The current context leads to the directory.
    operator.prepare("--add 127.0.0.2 127.0.0.4");

    let after = files(&operator.path("prod"));
    for (path, content) in &before {
        let name = path
            .strip_prefix(operator.path("prod"))
            .unwrap()
            .to_str()
            .unwrap();
        let is_renewed =
            name.starts_with("127.0.0.2/") && !KEYS.iter().any(|key| name.ends_with(key));
        assert!(is_renewed || after[path] == *content, "{name} has changed");
    }
    let certificate = operator.path("prod/127.0.0.2/api.crt");
    assert_ne!(before[&certificate], after[&certificate]);
    assert_eq!(operator.gateways(), format!("{THREE} 127.0.0.4"));

    // The new host has the ports and the names of the first run.
    let own = format!("https://127.0.0.4:{}", operator.port);
    assert!(operator.read("prod/127.0.0.4/evermint.toml").contains(&own));
    let pem = parse_x509_pem(&after[&operator.path("prod/127.0.0.4/api.crt")])
        .unwrap()
        .1;
    assert!(String::from_utf8_lossy(&pem.contents).contains("evermint.example.com"));
}

#[test]
fn a_missing_key_is_not_created_again() {
    let operator = Operator::with_cluster(THREE);
    for key in KEYS {
        let path = operator.path("prod").join(key);
        fs::rename(&path, operator.path("aside")).unwrap();
        let before = files(operator.home.path());

        let ran = operator.cli.run("cluster prepare 127.0.0.1");
        ran.fails_with(1, &format!("{key} is missing"));
        assert!(files(operator.home.path()) == before, "{key}");
        fs::rename(operator.path("aside"), path).unwrap();
    }

    fs::rename(operator.path("prod"), operator.path("moved")).unwrap();
    let ran = operator.cli.run("cluster prepare 127.0.0.1 --out prod");
    ran.fails_with(1, "put the directory back");
}

#[test]
fn the_context_of_another_cluster_stays_as_it_is() {
    let operator = Operator::new();
    operator
        .cli
        .run("context set team --gateway http://127.0.0.1:1")
        .succeeds();
    let before = files(operator.home.path());

    let ran = operator
        .cli
        .run("cluster prepare 127.0.0.1 --config ports.toml");
    ran.fails_with(1, "choose another name with --context");
    assert!(files(operator.home.path()) == before);

    let ran = operator
        .cli
        .run("cluster prepare 127.0.0.1 --config ports.toml --context prod");
    assert!(ran.succeeds().out.contains("`evermint context use prod`"));
    assert_eq!(operator.gateways(), "http://127.0.0.1:1");
}

#[test]
fn a_context_that_points_to_a_balancer_gets_no_hosts() {
    let operator = Operator::with_cluster(THREE);
    let balancer =
        "context set prod --gateway https://127.0.0.9:1 --admin-token-file prod/admin-token";
    operator.cli.run(balancer).succeeds();

    let unclear = operator.cli.run("cluster prepare 127.0.0.4");
    unclear.fails_with(1, "cluster prepare 127.0.0.4 --add");
    assert!(!operator.path("prod/127.0.0.4").exists());
    operator.prepare("--add 127.0.0.4");
    assert_eq!(operator.gateways(), "127.0.0.9:1");
}

#[test]
fn a_setting_is_changed_for_all_hosts_in_the_form_that_the_file_has() {
    let operator = Operator::with_cluster(THREE);
    fs::write(
        operator.path("prod/settings.toml"),
        "api_listen = '0.0.0.0:443' # no port in URLs\nlimit.users = 5\n",
    )
    .unwrap();
    operator.prepare(
        "--set limit.users= --set issuers.allow_networks=10.0.0.0/8,10.1.0.0/16 --set oidc.roles_claim=1 \
         --set memory.lock=true --set backup.directory=/srv/it's",
    );

    assert!(
        operator
            .read("prod/settings.toml")
            .contains("# no port in URLs")
    );
    let settings = Settings::from_toml(&operator.read("prod/127.0.0.3/evermint.toml")).unwrap();
    assert_eq!(settings.api_listen.port(), 443);
    assert_eq!(settings.limit_users, Settings::default().limit_users);
    assert_eq!(settings.issuers_allow_networks.len(), 2);
    assert_eq!(settings.oidc_roles_claim, "1");

    let unit = operator.read("prod/127.0.0.3/evermint.service");
    for line in [
        "ReadWritePaths=\"-/srv/it's\"",
        "LimitMEMLOCK=infinity",
        "AmbientCapabilities=CAP_NET_BIND_SERVICE",
    ] {
        assert!(unit.lines().any(|found| found == line), "{line}");
    }
    assert!(
        operator
            .read("prod/127.0.0.3/install")
            .contains(r"needs_directory '/srv/it'\''s'")
    );
}

#[test]
fn a_backup_has_every_shared_setting_in_a_form_that_can_be_read() {
    let settings = Settings::from_toml(
        r#"
        api.client_roles = ["cn:alice=admin", "ou:ops=editor@*"]
        api.trusted_proxies = ["10.0.0.0/8"]
        audit.export = "tcp:collector:514"
        backup.every = "90m"
        console.listen = "[::]:7446"
        exec.commands.vault = { command = ["/bin/vault", "read"], env = { A = "b" } }
        issuers.allow_endpoints = ["*.example.com", "https://idp.example/realm/"]
        issuers.host_identity = ["*"]
        issuers.proxies = ["example.com=direct", "http://proxy:3128"]
        issuers.token_file_dirs = ["/run/tokens=team"]
        log.format = "json"
        max_staleness = "1500ms"
        "#,
    )
    .unwrap();
    assert_eq!(
        Settings::from_toml(&settings.shared_text().unwrap()).unwrap(),
        settings
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_kek_stays_in_the_directory_and_restores_its_backups() {
    let operator = Operator::with_cluster(THREE);
    let refused = |arguments: &str, problem| {
        operator
            .cli
            .run(format!("cluster prepare {arguments}"))
            .fails_with(1, problem);
    };
    refused("--new-kek", "needs a running cluster");

    let replica = operator.start_first_host("prod/127.0.0.1").await;
    operator
        .cli
        .run("cluster backup --out old.backup")
        .succeeds();
    refused("--restore old.backup", "would create a second cluster");

    let [kek, token] = ["prod/kek", "prod/admin-token"].map(|name| operator.read(name));
    operator.prepare("--new-kek");
    assert_ne!(operator.read("prod/127.0.0.2/kek"), kek);
    assert_eq!(operator.read("prod/127.0.0.2/kek.former"), kek);
    refused("--new-kek", "has the present keys");
    replica.kill().await;

    fs::remove_file(operator.path("prod/kek.former")).unwrap();
    operator.prepare("--restore old.backup --set backup.directory=");
    assert_eq!(operator.read("prod/127.0.0.2/kek.former"), kek);
    assert_ne!(operator.read("prod/admin-token"), token);
    assert!(
        operator
            .prepare("--set limit.users=5")
            .contains("earlier --restore")
    );
    assert!(operator.path("prod/127.0.0.1/restore.backup").exists());
    refused("127.0.0.1 127.0.0.22", "does not have all of these hosts");
    assert!(!operator.path("prod/127.0.0.2/restore.backup").exists());
}

#[test]
fn wrong_input_writes_nothing() {
    let operator = Operator::new();
    for (arguments, settings, problem) in [
        ("a,b,c", "", "separate the hosts with spaces"),
        ("https://a:7443", "", "without a scheme"),
        ("a:7443", "", "without a scheme"),
        ("root@a", "", "without a scheme"),
        ("../a", "", "without a scheme"),
        ("a'$(id)'", "", "without a scheme"),
        ("127.0.0.1 127.0.0.1", "", "given twice"),
        ("127.0.0.1 --context ../x", "", "--context"),
        (
            "127.0.0.1",
            "bootstrap_expect = 3",
            "bootstrap_expect cannot be given",
        ),
        (
            "127.0.0.1",
            "api_advertise = 'https://a'",
            "api_advertise cannot be given",
        ),
        (
            "127.0.0.1",
            "[kek]\nfile = 'kek'",
            "kek_file cannot be given",
        ),
        (
            "127.0.0.1",
            "[api]\nlisten = '10.0.0.1:7443'",
            "does not fit every host",
        ),
        ("127.0.0.1", "[backup]\nevery = '0s'", "must not be 0"),
        (
            "127.0.0.1",
            "backup.directory = '/home/a'",
            "could not use backup_directory",
        ),
        (
            "127.0.0.1",
            "issuers.ca_files = ['ca.crt']",
            "could not use issuers_ca_files",
        ),
        (
            "127.0.0.1",
            "audit.export = '/srv/%h/audit'",
            "could not use audit_export",
        ),
        (
            "127.0.0.1 --set backup.remote=:s3,secret_access_key=x:bucket",
            "",
            "without options",
        ),
        ("127.0.0.1 --set limit.user=1", "", "unknown setting"),
        ("127.0.0.1 --set limit.users=many", "", "whole number"),
        (
            "127.0.0.1 --set backup.remote=s3://bucket",
            "",
            "with the section [s3]",
        ),
        (
            "127.0.0.1 --rclone-config settings",
            "",
            "needs --set backup.remote",
        ),
        ("evermint", "", "name of the program"),
        ("0.0.0.0", "", "cannot connect to that address"),
        ("127.0.0.1", "[backups]", "unknown setting"),
    ] {
        fs::write(operator.path("settings"), settings).unwrap();
        let before = files(operator.home.path());

        let ran = operator
            .cli
            .run(format!("cluster prepare {arguments} --config settings"));
        ran.fails_with(2, problem);
        assert!(files(operator.home.path()) == before, "{arguments}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_are_compared_with_those_of_the_running_cluster() {
    let operator = Operator::with_cluster(THREE);
    assert!(
        operator
            .read("prod/127.0.0.2/install")
            .contains("cluster_exists='false'")
    );
    let replica = operator.start_first_host("prod/127.0.0.1").await;

    assert_eq!(operator.prepare("127.0.0.2"), "");
    assert!(
        operator
            .read("prod/127.0.0.2/install")
            .contains("cluster_exists='true'")
    );

    let warning = operator.prepare("127.0.0.1 --out other --config ports.toml");
    assert!(
        warning.contains("for a new cluster with new keys"),
        "{warning}"
    );

    let token = operator.read("prod/admin-token");
    fs::copy(
        operator.path("other/admin-token"),
        operator.path("prod/admin-token"),
    )
    .unwrap();
    let warning = operator.prepare("127.0.0.2");
    assert!(warning.contains("the cluster refuses"), "{warning}");
    fs::write(operator.path("prod/admin-token"), token).unwrap();

    fs::copy(operator.path("other/kek"), operator.path("prod/kek")).unwrap();
    let ran = operator.cli.run("cluster prepare --add 127.0.0.4");
    ran.fails_with(1, "but the cluster uses the key");
    assert!(!operator.path("prod/127.0.0.4").exists());
    replica.kill().await;
}

#[test]
fn init_creates_no_cluster_beside_a_peer_that_only_accepts_connections() {
    let operator = Operator::new();
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    let init = |peer| {
        let line = format!("cluster init --check-peers --data-dir data --peers {peer}");
        operator.cli.run(line)
    };

    init(frozen.local_addr().unwrap()).fails_with(1, "no cluster was created");
    assert!(!operator.path("data").exists());
    init(evermint_ports::free_address()).succeeds();
}
