//! Fuzz tests for tokens, key sets and certificates.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use evermint_core::id::{Name, Position, SandboxId, SigningKeyId, Workspace};
use evermint_core::provider::Sandbox;
use evermint_core::secret::{DataKeyId, Sealed};
use evermint_core::signing::SigningKey;
use evermint_core::state::State;
use evermint_core::time::{CalendarMs, UnixMs};
use evermint_fuzz::Corpus;

use crate::auth::caller::Operator;
use crate::auth::identity::jwks::Keys;
use crate::auth::identity::oidc::{Oidc, OidcVerifier};
use crate::auth::sandbox_token::{LIFETIME, RenewalChain, generate, sign, verify};
use crate::ports::Web;

#[test]
fn fuzz_a_token_says_what_was_signed_or_nothing() {
    let now = UnixMs(1_700_000_000_000);
    let date = CalendarMs(now.0);
    let (public, private) = generate().unwrap();
    let key = SigningKey {
        id: SigningKeyId(7),
        public,
        private: Sealed {
            key: DataKeyId(1),
            nonce: [0; 12],
            ciphertext: vec![],
        },
        added: Position(1),
        since: now,
        replaced_at: None,
    };
    let mut state = State::default();
    state.signing_keys.insert(key.id, Arc::new(key));
    let tokens = [1, 2].map(|id| {
        let sandbox = Sandbox {
            allowed_hosts: Default::default(),
            backend: None,
            ttl_from: UnixMs(0),
            is_suspended: false,
            id: SandboxId(id),
            workspace: Workspace::default_workspace(),
            name: Name::new(format!("s{id}")).unwrap(),
            providers: vec![],
            token_epoch: 4,
            version: 1,
            created_at: date,
            touched: Position(1),
            renewals: vec![],
            identity: None,
            revoked_at: None,
            attachments: Default::default(),
            accounts: Default::default(),
            expires_at: None,
            set: String::new(),
            user: None,
            creator: String::new(),
            custody: Default::default(),
        };
        let chain = RenewalChain {
            issued: date,
            recorded: Position(1),
            certificate: None,
        };
        let token = sign(SigningKeyId(7), &private, &sandbox, date, LIFETIME, chain);
        token.unwrap().text
    });
    let signed = tokens.clone().map(|token| verify(&state, token.as_bytes()));
    assert!(signed.iter().all(Option::is_some));
    Corpus::new(tokens).fuzz(|bytes| {
        let claims = verify(&state, bytes);
        assert!(claims.is_none() || signed.contains(&claims), "{claims:?}");
    });
}

const ISSUER: &str = "https://idp.example";

fn corpus(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/corpus")
        .join(name)
}

/// A provider with this key set and this configuration document.
struct FakeProvider {
    about: Vec<u8>,
    keys: Vec<u8>,
}

#[async_trait]
impl Web for FakeProvider {
    async fn get(&self, url: &str) -> Result<Vec<u8>, String> {
        if url.ends_with("/openid-configuration") {
            Ok(self.about.clone())
        } else {
            Ok(self.keys.clone())
        }
    }
}

fn about() -> Vec<u8> {
    std::fs::read(corpus("jwks/discovery.json")).unwrap()
}

fn runtime() -> tokio::runtime::Runtime {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().build().unwrap()
}

#[test]
fn fuzz_an_operators_token_says_what_was_signed_or_nothing() {
    let keys = std::fs::read(corpus("jwks/one-of-each.json")).unwrap();
    let web = Arc::new(FakeProvider {
        about: about(),
        keys,
    });
    let oidc = Oidc {
        issuer: ISSUER.to_owned(),
        audience: "evermint".to_owned(),
        roles_claim: "realm_access.roles".to_owned(),
        roles: ["ops=admin", "dev=editor@default"]
            .map(|rule| rule.parse().unwrap())
            .to_vec(),
        scopes_claim: Some("scope".to_owned()),
        leeway: Duration::from_secs(30),
        keys_ttl: Duration::from_secs(3_600),
    };
    let verifier = OidcVerifier::new(oidc, web);
    let runtime = runtime();
    let operator = |bytes: &[u8]| -> Option<Operator> {
        let now = CalendarMs(1_800_000_000_000);
        runtime.block_on(verifier.operator(bytes, now)).ok()
    };
    let good = ["ed25519", "es256", "rs256"].map(|name| {
        let token = std::fs::read(corpus(&format!("oidc/{name}.jwt"))).unwrap();
        operator(&token).unwrap_or_else(|| panic!("{name} is good"))
    });
    Corpus::with_files::<Vec<u8>>(corpus("oidc"), []).fuzz(|bytes| {
        let operator = operator(bytes);
        assert!(
            operator.as_ref().is_none_or(|o| good.contains(o)),
            "{operator:?}"
        );
    });
}

#[test]
fn fuzz_a_key_set_gives_public_keys_or_none() {
    let runtime = runtime();
    let find = |web: FakeProvider, kid: &str| {
        let keys = Keys::new(Arc::new(web), ISSUER.to_owned(), Duration::from_secs(60));
        runtime.block_on(keys.find(kid)).ok()
    };
    let given = |keys: &[u8]| FakeProvider {
        about: about(),
        keys: keys.to_vec(),
    };
    let all = std::fs::read(corpus("jwks/one-of-each.json")).unwrap();
    for kid in ["ed", "ec", "rsa"] {
        assert!(find(given(&all), kid).is_some(), "{kid}");
    }
    Corpus::with_files::<Vec<u8>>(corpus("jwks"), []).fuzz(|bytes| {
        for kid in ["ed", "app"] {
            if let Some(key) = find(given(bytes), kid) {
                use jsonwebtoken::Algorithm::{HS256, HS384, HS512};
                assert!([HS256, HS384, HS512].iter().all(|hmac| !key.is_for(*hmac)));
            }
        }
        // The provider is either found with its own issuer name, or its keys are not requested.
        let web = FakeProvider {
            about: bytes.to_vec(),
            keys: all.clone(),
        };
        if find(web, "ed").is_some() {
            let about: serde_json::Value = serde_json::from_slice(bytes).unwrap();
            assert_eq!(about["issuer"], ISSUER);
        }
    });
}

#[test]
fn fuzz_a_certificate_names_its_bearer_or_nobody() {
    let rules = ["cn:alice=admin", "uri:spiffe://example.org/ci/*=reader@*"];
    let rules = rules.map(|rule| rule.parse().unwrap());
    let seeds = ["alice", "spiffe://example.org/ci/1"].map(|name| {
        let mut params = rcgen::CertificateParams::new(vec!["a.example".to_owned()]).unwrap();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, name);
        params
            .subject_alt_names
            .push(rcgen::SanType::URI(name.try_into().unwrap()));
        let key = rcgen::KeyPair::generate().unwrap();
        params.self_signed(&key).unwrap().der().to_vec()
    });
    let names = |der: &[u8]| Operator::from_certificate(der, &rules);
    assert!(seeds.iter().all(|der| names(der).is_some()));
    Corpus::new(seeds).fuzz(|bytes| {
        if let Some(operator) = names(bytes) {
            let (kind, _) = operator
                .subject
                .split_once(':')
                .expect("a kind before the name");
            assert!(
                ["uri", "dns", "email", "cn", "ou", "o"].contains(&kind),
                "{kind}"
            );
        }
    });
}
