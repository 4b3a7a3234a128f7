//! Makes runtimes, HTTP libraries and tools use the Evermint agent as their proxy, and trust the CA
//! with which it intercepts HTTPS. There is no standard for either, so this sets the variables of
//! many tools.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};
use evermint_files::certificates_pem;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::address::AgentAddress;
use crate::files::{BUNDLE, CERTIFICATES, FileError, PublicFiles};
use crate::java;
use crate::variables::Variables;

/// Variables with the path of all trusted CA certificates.
const BUNDLES: [&str; 15] = [
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "AWS_CA_BUNDLE",
    "PIP_CERT",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
    "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH",
    "HTTPLIB2_CA_CERTS",
    "CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE",
    "CODEX_CA_CERTIFICATE",
    "COMPOSER_CAFILE",
    "HEX_CACERTS_PATH",
    "NIX_SSL_CERT_FILE",
    "PERL_LWP_SSL_CA_FILE",
];

/// Variables with the path of CA certificates that are trusted in addition to the runtime's own.
const ADDITIONS: [&str; 2] = ["NODE_EXTRA_CA_CERTS", "DENO_CERT"];

/// Destinations that programs reach without the proxy.
const DIRECT: &str = "localhost,127.0.0.1,::1";

/// The file name of the module that Node preloads.
const NODE_MODULE: &str = "node-proxy.cjs";

/// Whether a variable names a file with CA certificates, which a program still trusts under the
/// agent.
pub fn names_certificates(variable: &str) -> bool {
    BUNDLES.contains(&variable) || ADDITIONS.contains(&variable)
}

/// Sets the proxy variables, in upper and lower case. Loopback and the agent's own host are reached
/// directly.
pub(crate) fn use_proxy(variables: &mut Variables, agent: &AgentAddress<'_>) {
    let url = agent.url.parse::<http::Uri>().unwrap_or_default();
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut direct: Vec<_> = DIRECT.split(',').collect();
    if !direct.contains(&host) {
        direct.push(host);
    }
    if agent.secret.is_some() {
        // Otherwise git asks without the secret first.
        variables.set("GIT_HTTP_PROXY_AUTHMETHOD", "basic");
    }
    let (proxy, direct) = (agent.proxy(), direct.join(","));
    for (name, value) in [
        ("HTTP_PROXY", &proxy),
        ("HTTPS_PROXY", &proxy),
        ("NO_PROXY", &direct),
    ] {
        variables.set(name, value);
        variables.set(&name.to_lowercase(), value);
    }
    // Without these, Node and Perl's LWP ignore the proxy variables.
    variables.set("NODE_USE_ENV_PROXY", "1");
    variables.set("PERL_LWP_ENV_PROXY", "1");
}

/// Writes the files for a command on this machine, and names them.
pub(crate) fn configure(
    variables: &mut Variables,
    files: &PublicFiles,
    proxy: SocketAddr,
) -> Result<(), FileError> {
    let (bundle, additions) = (files.read(BUNDLE)?, files.read(CERTIFICATES)?);
    trust(variables, files, &BUNDLES, &files.bundle_file(), &bundle)?;
    trust(
        variables,
        files,
        &ADDITIONS,
        &files.certificate_file(),
        &additions,
    )?;
    node(variables, write_node_module(files)?);
    wget(variables, files)?;
    java::configure(variables, files, &bundle, proxy)
}

/// Names the files that a program on another machine has in `dir`.
pub(crate) fn name_files(variables: &mut Variables, dir: &str) {
    for (names, file) in [(&BUNDLES[..], BUNDLE), (&ADDITIONS, CERTIFICATES)] {
        for name in names {
            variables.set(name, format!("{dir}/{file}"));
        }
    }
    node(variables, format!("{dir}/{NODE_MODULE}"));
    java::trust(variables, dir);
}

pub(crate) fn write_node_module(files: &PublicFiles) -> Result<String, FileError> {
    files.write(NODE_MODULE, include_bytes!("node-proxy.cjs"))
}

/// Sets `names` to `file`, whose content is `pem`. Certificates that the user has named there stay
/// trusted.
fn trust(
    variables: &mut Variables,
    files: &PublicFiles,
    names: &[&str],
    file: &Path,
    pem: &[u8],
) -> Result<(), FileError> {
    let own: Vec<_> = CertificateDer::pem_slice_iter(pem).flatten().collect();
    for name in names {
        let users = variables.inherited(name).map(Path::new);
        let users = users.filter(|path| path.is_file());
        let users = users.and_then(|path| fs::read(path).ok());
        let users = users.unwrap_or_default();
        // The user's file may also have a private key.
        let further = CertificateDer::pem_slice_iter(&users)
            .flatten()
            .filter(|certificate| !own.contains(certificate));
        let further = certificates_pem(&Vec::from_iter(further));
        let path = if further.is_empty() {
            file.display().to_string()
        } else {
            write_shared(files, "ca.pem", &[pem, further.as_bytes()].concat())?
        };
        variables.set(name, path);
    }
    Ok(())
}

/// Node reads `NODE_USE_ENV_PROXY` since 22.21, and only for its default agents. A preloaded module
/// covers the rest.
fn node(variables: &mut Variables, path: String) {
    // Some frameworks split `NODE_OPTIONS` themselves and keep quotes, so they are used only where
    // needed.
    let path = if path.contains([' ', '"']) {
        format!("\"{}\"", path.replace('\\', "\\\\").replace('"', "\\\""))
    } else {
        path
    };
    variables.append("NODE_OPTIONS", &format!("--require={path}"));
}

/// With GnuTLS, wget takes CA certificates only from its options and its configuration files.
fn wget(variables: &mut Variables, files: &PublicFiles) -> Result<(), FileError> {
    let system = Path::new(
        variables
            .inherited("SYSTEM_WGETRC")
            .unwrap_or("/etc/wgetrc"),
    );
    // Each user can read the copy, and a private file may have passwords.
    let is_public = system
        .metadata()
        .is_ok_and(|found| found.mode() & 0o004 != 0);
    let mut settings = fs::read(system)
        .ok()
        .filter(|_| is_public)
        .unwrap_or_default();
    let line = format!("\nca_certificate = {}\n", files.bundle_file().display());
    settings.extend(line.bytes());
    variables.set("SYSTEM_WGETRC", write_shared(files, "wgetrc", &settings)?);
    Ok(())
}

/// Writes a file under a name that depends on its content, because commands may share a state
/// directory.
fn write_shared(files: &PublicFiles, name: &str, content: &[u8]) -> Result<String, FileError> {
    let hash = hex::encode(&digest(&SHA256, content).as_ref()[..8]);
    files.write(&format!("{hash}-{name}"), content)
}
