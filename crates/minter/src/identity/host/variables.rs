//! The part of the replica's environment that says where the cloud's identity service is.

use std::collections::BTreeMap;

/// The variables by which the clouds' SDKs find the identity of their host. Some are secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HostVariables(BTreeMap<String, String>);

impl HostVariables {
    /// Reads them from the environment of this process.
    pub fn from_process() -> Self {
        let all = std::env::vars_os();
        all.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

impl FromIterator<(String, String)> for HostVariables {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(all: I) -> Self {
        let is_cloud_variable = |name: &str| {
            [
                "AWS_",
                "AZURE_",
                "DEFAULT_IDENTITY_",
                "GCE_",
                "IBMCLOUD_",
                "IDENTITY_",
                "MSI_",
            ]
            .iter()
            .any(|start| name.starts_with(start))
        };
        Self(
            all.into_iter()
                .filter(|(name, value)| is_cloud_variable(name) && !value.is_empty())
                .collect(),
        )
    }
}

impl std::fmt::Debug for HostVariables {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}
