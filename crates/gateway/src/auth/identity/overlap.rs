//! Decides whether one identity token can satisfy two identity rules.

use evermint_core::client::{IdentityRule, matches};

/// The claim with the namespace of a Kubernetes service account.
const NAMESPACE: &str = "kubernetes.io.namespace";

/// Claims of which a token has one value. Any other claim may be a list, such as `groups` and
/// `aud`.
const SINGLE_VALUED: [&str; 20] = [
    // RFC 7519 §4.1, RFC 9068 §2.2, OpenID Connect Core 1.0 §2 and §5.1
    "sub",
    "client_id",
    "azp",
    "email",
    // Kubernetes
    NAMESPACE,
    "kubernetes.io.serviceaccount.name",
    "kubernetes.io.serviceaccount.uid",
    // GitHub Actions
    "repository",
    "repository_id",
    "repository_owner",
    "repository_owner_id",
    "environment",
    "ref",
    // GitLab CI
    "project_path",
    "project_id",
    "namespace_path",
    "namespace_id",
    // Microsoft Entra ID
    "oid",
    "tid",
    "appid",
];

/// Whether a token can satisfy two rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overlap {
    /// They have different issuers, or require different values of a claim that has one value.
    Never,
    /// Only a token with several audiences, or with a list in a claim.
    ByLists,
    /// Nothing keeps them apart.
    Possible,
}

/// Compares two rules. The order does not matter.
pub(crate) fn overlap(a: &IdentityRule, b: &IdentityRule) -> Overlap {
    let differs = |claim: &str| {
        let both = a.claims.get(claim).zip(b.claims.get(claim));
        both.is_some_and(|(a, b)| are_disjoint(a, b))
    };
    let subjects_of_b = subjects(b);
    let other_subject = subjects(a)
        .iter()
        .any(|a| subjects_of_b.iter().any(|b| are_disjoint(a, b)));

    if a.issuer != b.issuer || other_subject || SINGLE_VALUED.into_iter().any(differs) {
        Overlap::Never
    } else if a.audience != b.audience || a.claims.keys().any(|claim| differs(claim)) {
        Overlap::ByLists
    } else {
        Overlap::Possible
    }
}

/// The one value that `claim` has in all tokens that satisfy `rule`, if there is one.
pub(crate) fn only_value<'a>(rule: &'a IdentityRule, claim: &str) -> Option<&'a String> {
    let pattern = rule.claims.get(claim)?;
    (SINGLE_VALUED.contains(&claim) && !pattern.ends_with('*')).then_some(pattern)
}

/// The patterns that `sub` has to match. Kubernetes puts the namespace into it.
fn subjects(rule: &IdentityRule) -> Vec<String> {
    let implied = rule.claims.get(NAMESPACE).map(|namespace| {
        let rest = if namespace.ends_with('*') { "" } else { ":*" };
        format!("system:serviceaccount:{namespace}{rest}")
    });
    let own = rule.claims.get("sub").cloned();
    own.into_iter().chain(implied).collect()
}

/// Whether no text matches both patterns.
fn are_disjoint(a: &str, b: &str) -> bool {
    !matches(a, b.trim_end_matches('*')) && !matches(b, a.trim_end_matches('*'))
}

#[cfg(test)]
mod tests {
    use super::Overlap::{ByLists, Never, Possible};
    use super::*;

    /// `iss` and `aud` stand for the issuer and the audience of the rule.
    fn rule(text: &str) -> IdentityRule {
        let claims = text.split(' ').filter_map(|claim| claim.split_once('='));
        let mut claims: std::collections::BTreeMap<_, _> = claims
            .map(|(claim, value)| (claim.replace("NS", NAMESPACE), value.to_owned()))
            .collect();
        IdentityRule {
            issuer: claims.remove("iss").unwrap_or_default(),
            audience: claims.remove("aud").unwrap_or_default(),
            claims,
            require_workspace: false,
        }
    }

    #[test]
    fn rules_overlap_unless_they_exclude_each_other() {
        for (a, b, expected) in [
            ("sub=a", "sub=a", Possible),
            ("sub=a*", "sub=a", Possible),
            ("sub=a*", "sub=ab*", Possible),
            ("sub=a", "sub=ab*", Never),
            ("sub=a", "sub=ab", Never),
            ("sub=a:*", "sub=b:*", Never),
            ("sub=a", "sub=a iss=other", Never),
            ("sub=a", "email=b", Possible),
            ("sub=a* ref=x", "sub=ab* email=y", Possible),
            ("sub=a* ref=x", "sub=ab* ref=y", Never),
            ("repository=org/a", "repository=org/b", Never),
            ("NS=a", "NS=b", Never),
            ("NS=a", "sub=system:serviceaccount:ab:*", Never),
            ("NS=a*", "sub=system:serviceaccount:ab:*", Possible),
            ("NS=a", "sub=system:serviceaccount:a:box", Possible),
            ("NS=a", "sub=system:*", Possible),
            ("groups=a", "groups=b", ByLists),
            ("sub=a", "sub=a aud=account", ByLists),
        ] {
            assert_eq!(overlap(&rule(a), &rule(b)), expected, "{a}; {b}");
            assert_eq!(overlap(&rule(b), &rule(a)), expected, "{b}; {a}");
        }
    }
}
