//! Authentication without a stored key. A refresh can use the identity that a cloud gives to the
//! replica's [`host`], or an assertion that the [`cluster`] signs. This file has the material and
//! the checks that all strategies share.

mod cluster;
pub(crate) mod cluster_keys;
pub(crate) mod host;
mod replica;

use evermint_core::identity::{AUDIENCE, IDENTITY, Identity, REPLACED};
use evermint_core::mint::FailureKind;
use evermint_core::mint::{Failure, FailureClass};
use evermint_core::strategy::Strategy;

use crate::context::Setup;
use crate::failure::redact::bounded;
use crate::material::{FieldError, Material, MaterialField, MaterialFormat};

const FIELD: MaterialField = MaterialField::public(
    IDENTITY,
    "the identity to authenticate with instead of a key",
);
const AUDIENCE_FIELD: MaterialField = MaterialField::public(
    AUDIENCE,
    "the audience of the cluster's assertions; default: the one that the issuer expects",
);

/// The material of a strategy that takes the host's identity.
pub(crate) const HOST: &[MaterialField] = &[FIELD.format(MaterialFormat::OneOf(&["host"]))];
/// The material of a strategy that takes the cluster's identity.
pub(crate) const CLUSTER: &[MaterialField] = &[
    FIELD.format(MaterialFormat::OneOf(&["cluster"])),
    AUDIENCE_FIELD,
];
/// The material of a strategy that takes both.
pub(crate) const BOTH: &[MaterialField] = &[
    FIELD.format(MaterialFormat::OneOf(&["host", "cluster"])),
    AUDIENCE_FIELD,
];

impl Setup<'_> {
    pub(crate) fn uses(&self, identity: Identity) -> bool {
        self.config.identity() == Some(identity)
    }

    /// Reports `problem` for each of `names` that the material contains.
    pub(crate) fn refuse_if_given(&self, names: &[&str], problem: &str) -> Vec<FieldError> {
        let given = names.iter().filter(|name| self.material.has(name));
        given.map(|name| FieldError::new(*name, problem)).collect()
    }
}

/// The rules for an identity that hold in all strategies.
pub(crate) fn check(setup: &Setup<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if setup.schema.field(IDENTITY).is_none() {
        return errors;
    }

    if setup.material.secret(IDENTITY).is_some() {
        errors.push(FieldError::new(
            IDENTITY,
            "is not secret; give it as public material",
        ));
    }
    if !setup.uses(Identity::Cluster) {
        errors.extend(setup.refuse_if_given(&[AUDIENCE], "needs the identity cluster"));
    }

    if setup.config.identity().is_some() {
        // An identity replaces stored keys. With client credentials, it authenticates the OAuth
        // client. In the other strategies it is the grant, so the client may still have its own
        // secret or key.
        let identity_is_client = setup.config.strategy == Strategy::OAuth2ClientCredentials;
        let replaced = Vec::from_iter(
            REPLACED
                .into_iter()
                .filter(|name| identity_is_client || !name.starts_with("client_")),
        );
        errors.extend(
            setup.refuse_if_given(&replaced, "excludes an identity; give one or the other"),
        );
    }

    if setup.uses(Identity::Host) {
        if let Err(refusal) = setup.context.host.allows(setup.config) {
            errors.push(FieldError::new(
                IDENTITY,
                format!("{}; {}", refusal.cause, refusal.remedy),
            ));
        }
        if !setup.config.revoke_url.is_empty() {
            errors.push(FieldError::new(
                "revoke_url",
                "is not supported: the tokens of a host cannot be revoked",
            ));
        }
    }
    errors
}

/// Whether sandboxes get the host's own token, which cannot be narrowed. That is the case unless
/// the material names a role or an account for which the token is exchanged.
pub(crate) fn serves_host_token(material: &Material<'_>) -> bool {
    let exchange_fields = [
        "role_arn",
        "service_account_email",
        "external_account_json",
        "managed_identity_client_id",
    ];
    material.get(IDENTITY).and_then(Identity::named) == Some(Identity::Host)
        && !exchange_fields.iter().any(|name| material.has(name))
}

/// Adds a remedy when an issuer refuses an identity, and makes the refusal retryable.
///
/// Operators repair the trust policy at the issuer, so nothing changes here that could restart the
/// refresh. A new policy can also take minutes to become effective.
pub(crate) fn with_trust_remedy(setup: &Setup<'_>, mut failure: Failure) -> Failure {
    use FailureClass::{ConfigRefused, GrantRefused, UnknownRefusal};
    let is_refusal = matches!(failure.class, ConfigRefused | GrantRefused | UnknownRefusal);

    // The trust policy need not be the cause if the request was narrowed, and the host's own
    // failures already have their remedy.
    if !is_refusal || setup.config.narrowing.is_some() || failure.kind == FailureKind::HostIdentity
    {
        return failure;
    }

    let remedy = match (setup.config.identity(), &setup.config.subject) {
        (Some(Identity::Cluster), Some(subject)) => format!(
            "make the issuer trust the subject {subject} and the cluster's current keys \
             (`evermint integrate trust --provider NAME` prints how), and check the ids in \
             the provider"
        ),
        (Some(_), _) => match setup.config.strategy {
            Strategy::AwsStsAssumeRole => {
                "allow the host's role sts:AssumeRole (with EKS Pod \
                 Identity also sts:TagSession), in its own policy and in \
                 the trust policy of role_arn; such a session lasts one \
                 hour at most"
            }
            Strategy::GoogleExternalAccount => {
                "give the host's identity \
                 roles/iam.serviceAccountTokenCreator on the service \
                 account; with a workload identity pool, its provider has \
                 to accept the host"
            }
            _ => "add a federated credential for the managed identity to the application",
        }
        .to_owned(),
        // Without an identity, the class stays. An assertion from a file is sent again until the
        // file changes, which the issuer may refuse.
        (None, _) if setup.material.has("assertion_file") && failure.class == UnknownRefusal => {
            let once = "an issuer that accepts each identity token once needs a \
                        new one for each mint, which `--identity cluster` gives";
            failure.remedy = bounded(
                format!("{}; {once}", failure.remedy)
                    .trim_start_matches("; ")
                    .to_owned(),
            );
            return failure;
        }
        (None, _) => return failure,
    };
    Failure {
        class: UnknownRefusal,
        remedy: bounded(remedy),
        ..failure
    }
}
