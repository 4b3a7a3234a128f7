//! Replicas and `evermint doctor` behind an HTTP proxy, which is the only way to the issuer.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener};
use std::process::Stdio;
use std::sync::{Arc, Mutex};

use evermint_ports::free_port;

use crate::docs::{Serving, shell};
use crate::test_env::run_with_input;

/// Starts a proxy that refuses all requests. Returns its address and the heads of the requests.
fn proxy() -> (String, Arc<Mutex<String>>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let heads = Arc::new(Mutex::new(String::new()));
    let seen = Arc::clone(&heads);
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut head = [0; 4096];
            let length = stream.read(&mut head).unwrap_or(0);
            let head = String::from_utf8_lossy(&head[..length]);
            seen.lock().unwrap().push_str(&head);
            // A client that only connects has disconnected already.
            let _ = stream.write_all(b"HTTP/1.1 502 Bad Gateway\r\ncontent-length: 0\r\n\r\n");
        }
    });
    (address, heads)
}

#[test]
fn issuers_are_reached_through_the_proxy_of_the_settings() {
    let (address, heads) = proxy();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("proxy"), "me:hunter2\n").unwrap();
    let api = format!("127.0.0.1:{}", free_port());
    let environment = [
        ("EVERMINT_API_LISTEN", api.clone()),
        ("EVERMINT_PEER_LISTEN", "127.0.0.1:0".to_owned()),
        ("EVERMINT_GATEWAY", format!("http://{api}")),
        ("EVERMINT_KEK_FILE", "kek".to_owned()),
        ("EVERMINT_INSECURE_LOOPBACK", "true".to_owned()),
        ("EVERMINT_ISSUERS_ALLOW_ENDPOINTS", "idp.test".to_owned()),
        ("EVERMINT_ISSUERS_PROXIES", format!("http://{address}")),
        (
            "EVERMINT_ISSUERS_PROXY_CREDENTIALS_FILE",
            "proxy".to_owned(),
        ),
    ];
    let run =
        |script: &str| run_with_input(shell(dir.path(), &environment).args(["-ec", script]), "");
    let made = run("evermint keygen --out kek && evermint cluster init");
    assert_eq!(made.code, Some(0), "{made:#?}");
    let serving = shell(dir.path(), &environment)
        // The shell becomes the replica, so that it can be stopped.
        .args(["-ec", "exec evermint serve"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    let _serving = Serving(serving.unwrap());
    let ready = run("timeout 60 sh -c 'until evermint provider list; do sleep 0.2; done'");
    assert_eq!(ready.code, Some(0), "{ready:#?}");

    let created = run(
        "evermint provider create crm --type generic-oauth2 --no-wait \
         --token-url https://idp.test/token --config client_id=crm --credential client_secret=s-1",
    );
    assert_eq!(created.code, Some(0), "{created:#?}");
    let tested = run("evermint provider test crm || true");
    let heads = heads.lock().unwrap().clone();
    assert!(
        heads.starts_with("CONNECT idp.test:443 "),
        "{heads} {tested:#?}"
    );
    // `me:hunter2` in base64.
    assert!(heads.contains("Basic bWU6aHVudGVyMg=="), "{heads}");

    let checked = run("evermint doctor || true");
    let expected = format!("{address}, the proxy for idp.test:443, accepts connections");
    assert!(checked.out.contains(&expected), "{checked:#?}");
}
