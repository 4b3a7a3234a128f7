//! Keys and certificates in the forms that OpenSSL writes. OpenSSL also says what each of them is.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use evermint_files::{
    KeyKind, ListedServers, PrivateKey, binary_as_pem, certificates, certificates_pem, leaf_first,
    public_keys,
};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::UnixTime;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A directory in which shell commands run.
struct Shell(TempDir);

impl Shell {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// With `ca.pem`, `middle.pem` and `leaf.pem`, each issued by the one before, and their keys.
    fn with_chain() -> Self {
        let shell = Self::new();
        shell.run(
            "new='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
             openssl req -x509 $new -keyout ca.key -out ca.pem -subj /CN=ca
             openssl req -x509 $new -keyout middle.key -out middle.pem -subj /CN=middle -CA ca.pem -CAkey ca.key
             openssl req -x509 $new -keyout leaf.key -out leaf.pem -subj /CN=leaf -CA middle.pem -CAkey middle.key",
        );
        shell
    }

    fn run(&self, script: &str) -> Vec<u8> {
        let mut sh = Command::new("sh");
        let output = sh.args(["-ec", script]).current_dir(&self.0).output();
        let output = output.unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}: {told}");
        output.stdout
    }

    fn text(&self, script: &str) -> String {
        String::from_utf8(self.run(script)).unwrap()
    }

    /// The public key that OpenSSL derives from a private one.
    fn public(&self, key: &PrivateKey) -> String {
        std::fs::write(self.0.path().join("read.pem"), key.pem()).unwrap();
        self.text("openssl pkey -in read.pem -pubout")
    }

    /// A number of `key.pem`, by its name in OpenSSL's listing.
    fn number(&self, name: &str) -> Vec<u8> {
        let listing = self.text("openssl pkey -in key.pem -noout -text");
        let (_, rest) = listing.split_once(&format!("\n{name}:\n")).unwrap();
        let lines = rest.lines().take_while(|line| line.starts_with(' '));
        let pairs = lines.flat_map(|line| line.trim().split_terminator(':'));
        pairs.map(|p| u8::from_str_radix(p, 16).unwrap()).collect()
    }

    /// `key.pem` as a JWK (RFC 7518 §6, RFC 8037 §2).
    fn jwk(&self, kind: KeyKind) -> Value {
        let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let number = |name| text(&self.number(name));
        match kind {
            KeyKind::Rsa => json!({
                "kty": "RSA", "n": number("modulus"), "e": "AQAB", "d": number("privateExponent"),
                "p": number("prime1"), "q": number("prime2"), "dp": number("exponent1"),
                "dq": number("exponent2"), "qi": number("coefficient"),
            }),
            KeyKind::Ed25519 => {
                json!({ "kty": "OKP", "crv": "Ed25519", "x": number("pub"), "d": number("priv") })
            }
            _ => {
                let point = self.number("pub");
                let (x, y) = point[1..].split_at(point.len() / 2);
                let curve = format!("{kind:?}").replace('P', "P-");
                json!({ "kty": "EC", "crv": curve, "x": text(x), "y": text(y), "d": number("priv") })
            }
        }
    }
}

const KEYS: [(KeyKind, &str); 5] = [
    (KeyKind::Rsa, "openssl genrsa 2048"),
    // With a block `EC PARAMETERS` in front.
    (KeyKind::P256, "openssl ecparam -genkey -name prime256v1"),
    (KeyKind::P384, "openssl ecparam -genkey -name secp384r1"),
    (KeyKind::P521, "openssl ecparam -genkey -name secp521r1"),
    (KeyKind::Ed25519, "openssl genpkey -algorithm ed25519"),
];

/// PEM as editors, shells and configuration files leave it.
fn saved(pem: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let texts = [
        pem.trim().to_owned(),
        pem.replace('\n', "\r"),
        pem.replace('\n', " "),
        pem.replace('\n', "\\n"),
        pem.replace('\n', "\\\\n"),
        pem.replace('\n', " \n\n"),
        format!("key: |\n  {}", pem.replace('\n', "\n  ")),
        format!("KEY=\"{}\"\n", pem.replace('\n', "\\r\\n")),
        json!({ "key": pem }).to_string().replace('/', "\\/"),
        format!("Bag Attributes\n    friendlyName: mine\n{pem}\nregards\n"),
        STANDARD.encode(pem),
        windows.clone(),
    ];
    let wide = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let latin = [b"subject=M\xfcller\n", pem.as_bytes()].concat();
    let texts = texts.into_iter().map(String::into_bytes);
    texts.chain([wide, latin]).collect()
}

#[test]
fn a_private_key_is_the_same_in_every_form() {
    for (kind, generate) in KEYS {
        let shell = Shell::new();
        let pem = shell.text(&format!("{generate} | tee key.pem"));
        let expected = shell.text("openssl pkey -in key.pem -pubout");
        let mut forms = saved(&pem);
        let mut commands = vec![
            "openssl pkcs8 -topk8 -nocrypt -in key.pem",
            "openssl pkcs8 -topk8 -nocrypt -in key.pem -outform DER",
            "openssl pkey -in key.pem -outform DER",
            "openssl pkey -in key.pem -outform DER | base64",
            "openssl pkey -in key.pem -text",
            "openssl req -x509 -key key.pem -subj /CN=a; cat key.pem",
        ];
        if kind != KeyKind::Ed25519 {
            commands.push("openssl pkey -in key.pem -traditional");
        }
        forms.extend(commands.into_iter().map(|command| shell.run(command)));
        let der = shell.run("openssl pkey -in key.pem -outform DER");
        forms.push(binary_as_pem(&der).unwrap().unwrap().as_bytes().to_vec());
        let jwk = shell.jwk(kind);
        forms.push(format!("\u{feff}{jwk:#}\r\n").into());
        forms.push(json!({ "keys": [jwk] }).to_string().into());
        for (n, form) in forms.iter().enumerate() {
            let key = PrivateKey::parse(form, None);
            let key = key.unwrap_or_else(|problem| panic!("{kind:?} {n}: {problem}"));
            assert_eq!((key.kind, &shell.public(&key)), (kind, &expected), "{n}");
        }
    }
}

#[test]
fn a_public_key_is_the_same_in_every_form() {
    for (kind, generate) in KEYS {
        let shell = Shell::new();
        let expected = shell.text(&format!("{generate} | tee key.pem | openssl pkey -pubout"));
        let mut forms = saved(&expected);
        forms.push(shell.run("openssl pkey -in key.pem -pubout -outform DER"));
        forms.push(shell.run("openssl req -x509 -key key.pem -subj /CN=a"));
        if kind == KeyKind::Rsa {
            forms.push(shell.run("openssl rsa -in key.pem -RSAPublicKey_out"));
        }
        let mut jwk = shell.jwk(kind);
        assert!(public_keys(jwk.to_string().as_bytes()).is_err());
        jwk.as_object_mut().unwrap().remove("d");
        forms.push(json!({ "keys": [jwk] }).to_string().into());
        for (n, form) in forms.iter().enumerate() {
            assert_eq!(
                public_keys(form),
                Ok(vec![expected.clone()]),
                "{kind:?} {n}"
            );
        }
    }
}

#[test]
fn a_jwk_set_gives_the_named_key_and_does_not_guess() {
    let shell = Shell::new();
    let mut made = ["a", "b", "for-encryption"].map(|id| {
        let public = shell.text(&format!(
            "{} | tee key.pem | openssl pkey -pubout",
            KEYS[1].1
        ));
        let mut jwk = shell.jwk(KeyKind::P256);
        (jwk["kid"], jwk["alg"]) = (id.into(), "ES256".into());
        (jwk, public)
    });
    made[2].0["use"] = "enc".into();
    let set = json!({ "keys": [made[0].0, made[1].0, made[2].0] }).to_string();
    let key = PrivateKey::parse(set.as_bytes(), Some("b")).unwrap();
    assert_eq!(shell.public(&key), made[1].1);
    assert_eq!(key.id.as_deref(), Some("b"));
    assert_eq!(key.algorithm.as_deref(), Some("ES256"));
    for id in [None, Some("c")] {
        let problem = PrivateKey::parse(set.as_bytes(), id).unwrap_err();
        assert!(problem.to_string().contains("2 private keys"), "{problem}");
    }
    made[0].0["d"] = made[1].0["d"].clone();
    let mixed = PrivateKey::parse(made[0].0.to_string().as_bytes(), None).unwrap_err();
    assert!(mixed.to_string().contains("do not form a key"), "{mixed}");
}

#[test]
fn a_chain_is_the_same_in_every_form_and_order() {
    let shell = Shell::with_chain();
    let expected = shell.text("cat leaf.pem middle.pem ca.pem");
    let key = PrivateKey::parse(&shell.run("cat leaf.key"), None).unwrap();
    let bundle =
        "openssl crl2pkcs7 -nocrl -certfile ca.pem -certfile leaf.pem -certfile middle.pem";
    let mut forms = saved(&expected);
    for command in [
        "cat ca.pem middle.pem leaf.pem",
        "cat middle.pem leaf.key ca.pem leaf.pem",
        "for c in ca leaf middle; do openssl x509 -in $c.pem -text; done",
        "for c in ca leaf middle; do printf %s \"$(cat $c.pem)\"; done",
        "for c in ca leaf middle; do printf '\\357\\273\\277'; cat $c.pem; done",
        bundle,
        &format!("{bundle} -outform DER"),
        &format!("{bundle} | sed s/PKCS7/CERTIFICATE/"),
    ] {
        forms.push(shell.run(command));
    }
    for (n, form) in forms.iter().enumerate() {
        for key in [Some(&key), None] {
            let all = certificates(form).unwrap_or_else(|problem| panic!("{n}: {problem}"));
            assert_eq!(certificates_pem(&leaf_first(all, key)), expected, "{n}");
        }
    }
    for command in [
        "openssl x509 -in ca.pem -outform DER",
        "openssl x509 -in ca.pem -outform DER; echo",
        "sed 's/^/# /' leaf.pem; cat ca.pem",
        "sed '1s/^/OLD/' leaf.pem; cat ca.pem",
    ] {
        let all = certificates(&shell.run(command)).unwrap();
        assert_eq!(
            certificates_pem(&all),
            shell.text("cat ca.pem"),
            "{command}"
        );
    }
}

#[test]
fn the_command_in_a_refusal_converts_the_file() {
    let shell = Shell::with_chain();
    let expected = shell.text("openssl pkey -in leaf.key -pubout");
    let pkcs12 = "openssl pkcs12 -export -in leaf.pem -inkey leaf.key -passout pass:word";
    let pkcs8 = "openssl pkcs8 -topk8 -in leaf.key -passout pass:word";
    for command in [
        pkcs12,
        &format!("{pkcs12} | base64"),
        pkcs8,
        "openssl ec -in leaf.key -aes256 -passout pass:word",
    ] {
        let given = shell.run(&format!("{command} | tee 'my key'"));
        let problem = PrivateKey::parse(&given, None).unwrap_err();
        let problem = problem.with_path("my key".as_ref());
        let convert = problem.split('`').nth(1).unwrap();
        // The option stands for the user, who types the passphrase.
        let converted = shell.run(&format!("{convert} -passin pass:word; cat converted.pem"));
        let key = PrivateKey::parse(&converted, None).unwrap();
        assert_eq!(shell.public(&key), expected, "{problem}");
    }
}

#[test]
fn a_wrong_file_is_named_for_what_it_is() {
    let shell = Shell::with_chain();
    for (command, cause) in [
        ("cat leaf.pem", "but a certificate"),
        ("openssl pkey -in leaf.key -pubout", "but a public key"),
        ("head -n 3 leaf.key", "cut off"),
        ("sed 3d leaf.key", "damaged"),
        ("openssl genrsa 1024", "at least 2048 bits"),
        ("openssl ecparam -genkey -name secp256k1", "not a supported"),
        (
            "echo '{\"kty\": \"RSA\", \"d\": hunter2}'",
            "line 1, column",
        ),
        (
            "echo '{\"kty\": \"RSA\", \"n\": \"AQAB\"}'",
            "no field \"d\"",
        ),
        ("printf '\\376\\355\\376\\355'", "keytool"),
        ("echo hunter2", "contains no private key"),
        ("true", "contains no private key"),
    ] {
        let problem = PrivateKey::parse(&shell.run(command), None).unwrap_err();
        let problem = problem.to_string();
        assert!(problem.contains(cause), "{command}: {problem}");
        assert!(!problem.contains("hunter2"), "{problem}");
    }
    for (command, cause) in [
        ("cat leaf.key", "but a private key"),
        ("openssl req -new -key leaf.key -subj /CN=a", "request"),
        (
            "openssl req -new -key leaf.key -subj /CN=a -outform DER",
            "request",
        ),
        ("cat ca.pem; head -n 3 leaf.pem; cat middle.pem", "cut off"),
        ("openssl x509 -in ca.pem -trustout", "trust settings"),
    ] {
        let problem = certificates(&shell.run(command)).unwrap_err().to_string();
        assert!(problem.contains(cause), "{command}: {problem}");
    }
}

#[test]
fn no_damaged_file_causes_a_panic() {
    let shell = Shell::with_chain();
    for command in [
        "cat leaf.key",
        "openssl pkey -in leaf.key -outform DER",
        "openssl crl2pkcs7 -nocrl -certfile ca.pem -outform DER",
    ] {
        let whole = shell.run(command);
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x80;
            for bytes in [&whole[..at], &changed] {
                let key = PrivateKey::parse(bytes, None);
                assert!(key.is_err() || public_keys(bytes).is_err());
                assert!(certificates(bytes).map_or(true, |all| !all.is_empty()));
            }
        }
    }
}

#[test]
fn a_self_signed_server_is_trusted_only_if_listed_named_and_valid() {
    let shell = Shell::new();
    let make = |options: &str| {
        let new = "openssl req -x509 -newkey ed25519 -nodes -keyout key -days 2 -subj /CN=idp.test";
        let made = format!("{new} -addext basicConstraints=critical,CA:TRUE {options}");
        certificates(&shell.run(&made)).unwrap().remove(0)
    };
    let listed = vec![
        make(""),
        make("-addext subjectAltName=DNS:other.test"),
        make("-addext extendedKeyUsage=clientAuth"),
    ];
    let unlisted = make("");
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(listed.clone());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
    let verifier = ListedServers::new(chains.build().unwrap(), listed.clone());
    for (certificate, name, days, is_trusted) in [
        (&listed[0], "idp.test", 0, true),
        (&listed[0], "other.test", 0, false),
        (&listed[0], "idp.test", 3, false),
        (&listed[0], "idp.test", -1, false),
        (&listed[1], "other.test", 0, true),
        (&listed[1], "idp.test", 0, false),
        (&listed[2], "idp.test", 0, false),
        (&unlisted, "idp.test", 0, false),
    ] {
        let now = UnixTime::now()
            .as_secs()
            .saturating_add_signed(days * 86_400);
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now));
        let server = name.try_into().unwrap();
        let verified = verifier.verify_server_cert(certificate, &[], &server, &[], now);
        assert_eq!(verified.is_ok(), is_trusted, "{name} {days}: {verified:?}");
    }
}
