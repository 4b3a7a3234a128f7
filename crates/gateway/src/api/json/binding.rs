//! The HTTP method and path of each gRPC method, from its `google.api.http` option.

use std::sync::LazyLock;

use axum::http::Method;
use percent_encoding::percent_decode_str;
use prost_reflect::{DescriptorPool, FieldDescriptor, MethodDescriptor};

use crate::auth::policy::{self, MethodPolicy};

/// All methods that have the option, in the order of the policy.
pub(super) static BINDINGS: LazyLock<Vec<Binding>> = LazyLock::new(|| {
    let pool = DescriptorPool::decode(evermint_proto::FILE_DESCRIPTOR_SET);
    let pool = pool.expect("the build has made the descriptors");
    let rows = policy::METHODS.iter();
    rows.filter_map(|row| Binding::for_method(&pool, row))
        .collect()
});

/// A method as HTTP requests call it.
pub(super) struct Binding {
    pub(super) policy: &'static MethodPolicy,
    pub(super) method: MethodDescriptor,
    pub(super) http_method: Method,
    /// Such as `/v1/providers/{provider}:rotate`.
    pub(super) template: String,
    /// Whether the fields outside of the path are in the body. Otherwise they are in the query.
    pub(super) has_body: bool,
    /// For a download: the field of each message that has the next bytes.
    pub(super) download: Option<FieldDescriptor>,
}

impl Binding {
    fn for_method(pool: &DescriptorPool, policy: &'static MethodPolicy) -> Option<Self> {
        let (service, name) = policy.path[1..].split_once('/')?;
        let service = pool.get_service_by_name(service)?;
        let method = service.methods().find(|method| method.name() == name)?;
        let option = pool.get_extension_by_name("google.api.http")?;
        let rule = method.options().get_extension(&option).into_owned();
        let rule = rule.as_message()?;
        let text = |field: &str| -> Option<String> {
            let text = rule.get_field_by_name(field)?.as_str()?.to_owned();
            (!text.is_empty()).then_some(text)
        };
        let http_methods = [
            Method::GET,
            Method::PUT,
            Method::POST,
            Method::DELETE,
            Method::PATCH,
        ];
        let (template, http_method) = http_methods
            .into_iter()
            .find_map(|http| Some((text(&http.as_str().to_lowercase())?, http)))?;

        Some(Self {
            policy,
            http_method,
            template,
            has_body: text("body").is_some(),
            download: text("response_body").and_then(|f| method.output().get_field_by_name(&f)),
            method,
        })
    }

    /// The fields in the path.
    pub(super) fn variables(&self) -> impl Iterator<Item = &str> {
        self.template.split(['/', ':']).filter_map(variable)
    }

    /// The decoded values of the fields in `path`; `None` if it is not a path of this method.
    pub(super) fn values(&self, path: &str) -> Option<Vec<(String, String)>> {
        let (template, verb) = split_verb(&self.template);
        // The id of a user may have a colon, which many URL libraries leave as it is. No action
        // follows such an id.
        let (path, given_verb) = if self.template.ends_with("{user}") {
            (path, None)
        } else {
            split_verb(path)
        };
        if verb != given_verb || template.split('/').count() != path.split('/').count() {
            return None;
        }

        let mut values = Vec::new();
        for (wanted, given) in template.split('/').zip(path.split('/')) {
            match variable(wanted) {
                Some(name) if !given.is_empty() => {
                    let value = percent_decode_str(given).decode_utf8_lossy();
                    values.push((name.to_owned(), value.into_owned()));
                }
                None if wanted == given => {}
                _ => return None,
            }
        }
        Some(values)
    }

    /// Whether the method takes an idempotency key.
    pub(super) fn is_write(&self) -> bool {
        self.http_method != Method::GET
            && self.policy.is_sensitive()
            && !self.method.is_server_streaming()
    }
}

fn variable(segment: &str) -> Option<&str> {
    segment.strip_prefix('{')?.strip_suffix('}')
}

/// Separates the action, as in `:rotate`.
fn split_verb(path: &str) -> (&str, Option<&str>) {
    match path.rsplit_once(':') {
        Some((path, verb)) if !verb.contains('/') => (path, Some(verb)),
        _ => (path, None),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::Kind;

    use super::*;

    #[test]
    fn each_method_exists_in_both_apis() {
        let pool = DescriptorPool::decode(evermint_proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut grpc = BTreeSet::new();
        for service in pool.services() {
            let methods = service.methods().filter(|m| !m.is_client_streaming());
            grpc.extend(methods.map(|m| m.full_name().to_owned()));
        }
        let json = BINDINGS.iter().map(|b| b.method.full_name().to_owned());
        let json: BTreeSet<_> = json.collect();
        let differing: Vec<_> = grpc.symmetric_difference(&json).collect();
        assert!(
            differing.is_empty(),
            "these need `option (google.api.http)` and a row in auth/methods.rs: {differing:?}"
        );
    }

    #[test]
    fn each_request_has_one_method_and_each_field_a_place() {
        for binding in BINDINGS.iter() {
            let (name, input) = (binding.method.name(), binding.method.input());
            let path = binding.template.replace(['{', '}'], "");
            let same = BINDINGS
                .iter()
                .filter(|b| b.http_method == binding.http_method && b.values(&path).is_some());
            assert_eq!(same.count(), 1, "{name}");
            assert!(path.starts_with("/v1/") && !path.starts_with("/v1/token"));
            for variable in binding.variables() {
                assert!(input.get_field_by_name(variable).is_some(), "{name}");
            }
            for field in input.fields().filter(|_| !binding.has_body) {
                let fits = field.is_map() || !matches!(field.kind(), Kind::Message(_));
                let is_secret = field.options().has_field_by_name("debug_redact");
                assert!(fits && !is_secret, "{name}: {} in a query", field.name());
            }
            let is_known_stream = binding.download.is_some() || name == "WatchBundle";
            assert_eq!(binding.method.is_server_streaming(), is_known_stream);
        }
    }
}
