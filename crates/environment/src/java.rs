//! Makes Java programs use the Evermint agent as their proxy, and trust its CA. The JVM reads
//! neither proxy variables nor PEM files, so it gets system properties and a trust store.

use std::net::SocketAddr;

use aws_lc_rs::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::files::{FileError, PublicFiles};
use crate::variables::Variables;

/// Every JVM reads options from this variable. Those of its command line take precedence.
const OPTIONS: &str = "JAVA_TOOL_OPTIONS";
const TRUST_STORE: &str = "-Djavax.net.ssl.trustStore=";
/// Without these options, Maven 3.9 and Maven 4 ignore the JVM's proxy.
const MAVEN: &str = "-Daether.connector.http.useSystemProperties=true -Daether.transport.apache.useSystemProperties=true";
const STORE_FILE: &str = "truststore.jks";
/// The password of the JDK's own trust store. It protects no secret, and the JVM reads the store
/// without it.
const PASSWORD: &str = "changeit";

/// Makes the JVM use `proxy` and trust the certificates of `bundle`, which is in PEM. If the user
/// has named a trust store, it stays, and a warning is logged.
pub(crate) fn configure(
    variables: &mut Variables,
    files: &PublicFiles,
    bundle: &[u8],
    proxy: SocketAddr,
) -> Result<(), FileError> {
    let (host, port) = (proxy.ip(), proxy.port());
    let mut options = format!(
        "-Dhttp.proxyHost={host} -Dhttp.proxyPort={port} -Dhttps.proxyHost={host} -Dhttps.proxyPort={port} {MAVEN}"
    );
    let users = variables.inherited(OPTIONS).unwrap_or_default();
    if users.contains(TRUST_STORE) {
        tracing::warn!(
            "{OPTIONS} names a trust store, so Java programs do not trust the agent; remove it and give its certificates with --upstream-ca"
        );
    } else {
        let path = write_store(files, bundle)?;
        options = format!("{options} {TRUST_STORE}{}", quoted(&path));
    }
    variables.append(OPTIONS, &options);
    Ok(())
}

/// Makes the JVM trust the store in `dir`.
pub(crate) fn trust(variables: &mut Variables, dir: &str) {
    variables.append(
        OPTIONS,
        &format!("{TRUST_STORE}{}", quoted(&format!("{dir}/{STORE_FILE}"))),
    );
}

/// Returns the path of the trust store.
pub(crate) fn write_store(files: &PublicFiles, bundle: &[u8]) -> Result<String, FileError> {
    let certificates: Vec<_> = CertificateDer::pem_slice_iter(bundle).flatten().collect();
    files.write(STORE_FILE, &trust_store(&certificates))
}

/// The JVM splits the variable at white space outside of quotes, and has no escapes.
fn quoted(text: &str) -> String {
    if text.contains(|c: char| c.is_whitespace() || c == '"' || c == '\'') {
        format!("'{}'", text.replace('\'', "'\"'\"'"))
    } else {
        text.to_owned()
    }
}

/// A keystore in the format JKS, as `sun.security.provider.JavaKeyStore` defines it. Unlike in PKCS
/// #12, its certificates can be read without a password, so a program's own `trustStore` option
/// needs no other one.
fn trust_store(certificates: &[CertificateDer<'_>]) -> Vec<u8> {
    const MAGIC: u32 = 0xFEED_FEED;
    const VERSION: u32 = 2;
    const TRUSTED_CERTIFICATE: u32 = 2;
    let length = |n: usize| u32::try_from(n).expect("a CA bundle is smaller than 4 GiB");
    // A text of Java's `DataOutput`: a length of two bytes, then the characters.
    let text = |text: &str| [&length(text.len()).to_be_bytes()[2..], text.as_bytes()].concat();
    let head = [MAGIC, VERSION, length(certificates.len())];
    let mut store = head.map(u32::to_be_bytes).concat();
    for (n, certificate) in certificates.iter().enumerate() {
        store.extend(TRUSTED_CERTIFICATE.to_be_bytes());
        store.extend(text(&format!("ca-{n}")));
        // The time of creation.
        store.extend(0_u64.to_be_bytes());
        store.extend(text("X.509"));
        store.extend(length(certificate.len()).to_be_bytes());
        store.extend_from_slice(certificate);
    }
    let mut checksum = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for unit in PASSWORD.encode_utf16() {
        checksum.update(&unit.to_be_bytes());
    }

    // The format prescribes this phrase.
    checksum.update(b"Mighty Aphrodite");
    checksum.update(&store);
    store.extend_from_slice(checksum.finish().as_ref());
    store
}
