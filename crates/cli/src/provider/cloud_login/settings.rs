//! Asks a cloud's tool for its project and region, and applies them to a provider.

use std::collections::BTreeMap;

use evermint_core::profile::{ConfigKey, Profile};
use evermint_minter::CloudTool;
use evermint_process::stdio::note;

use super::command::first_line;
use crate::common::hints::note_detail;
use crate::provider::discover::{LocalHost, aws_profile};

/// The settings that decide where calls go, under a name that each profile has for them.
const DESTINATION: [&str; 2] = ["project_id", "region"];

/// What a tool is set to, under any name that profiles have for each setting.
pub(in crate::provider) struct ToolSettings {
    tool: CloudTool,
    values: BTreeMap<&'static str, String>,
}

impl ToolSettings {
    /// Needs no login. A tool that is not installed has no settings. `path` is its `PATH`, if that
    /// is not the shell's.
    pub(in crate::provider) async fn ask(tool: CloudTool, path: Option<&str>) -> Self {
        let (project, region) = match tool {
            CloudTool::Gcloud => tokio::join!(
                first_line(tool, &["config", "get-value", "project"], path),
                first_line(tool, &["config", "list", "--format=value(ai.region)"], path),
            ),
            CloudTool::Aws => {
                let profile = aws_profile(&LocalHost);
                let arguments = ["configure", "get", "region", "--profile", &profile];
                (None, first_line(tool, &arguments, path).await)
            }
            // The provider's resource decides the region.
            CloudTool::Az => (None, None),
        };

        let values = DESTINATION.into_iter().zip([project, region]);
        Self {
            tool,
            values: values
                .filter_map(|(name, value)| Some((name, value?)))
                .collect(),
        }
    }

    pub(in crate::provider) fn set_project(&mut self, project: &str) {
        self.values.insert("project_id", project.to_owned());
    }

    /// The quota project is also the project of last resort.
    pub(in crate::provider) fn set_quota_project(&mut self, project: &str) {
        self.values.insert("quota_project_id", project.to_owned());
        self.values
            .entry("project_id")
            .or_insert_with(|| project.to_owned());
    }

    /// The settings that `profile` has, and that are not `known` yet.
    pub(in crate::provider) fn missing_from(
        &self,
        profile: &Profile,
        known: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let missing = profile
            .config
            .iter()
            .filter(|key| value_in(known, key).is_none());
        missing
            .filter_map(|key| Some((key.name.clone(), self.value(key)?.clone())))
            .collect()
    }

    /// Prints the project and the region of a provider with the settings `used`, and where the tool
    /// differs.
    pub(in crate::provider) fn report(&self, profile: &Profile, used: &BTreeMap<String, String>) {
        let tool = self.tool.program();
        for key in &profile.config {
            if !DESTINATION.iter().any(|name| key.is_called(name)) {
                continue;
            }

            let name = &key.name;
            let used = value_in(used, key);
            let mut line = match used {
                Some(value) => format!("the provider uses {name}={value}"),
                None => format!(
                    "warning: the provider has no {name}, which --config sets ({})",
                    describe_default(key)
                ),
            };
            let other = self.value(key).filter(|value| Some(*value) != used);
            if let Some(other) = other {
                line += &format!(", although {tool} is set to {other}");
            }

            // The short form of the provider lists its settings.
            if used.is_some() && other.is_none() {
                note_detail(&line);
            } else {
                note(&line);
            }
        }
    }

    fn value(&self, key: &ConfigKey) -> Option<&String> {
        let (_, value) = self.values.iter().find(|(name, _)| key.is_called(name))?;
        key.format.check(value).is_ok().then_some(value)
    }
}

fn value_in<'a>(settings: &'a BTreeMap<String, String>, key: &ConfigKey) -> Option<&'a String> {
    let (_, value) = settings.iter().find(|(name, _)| key.is_called(name))?;
    Some(value)
}

fn describe_default(key: &ConfigKey) -> String {
    match &key.default {
        Some(default) => format!("calls go to {default}, unless a model has its own default"),
        None => "it has no default".to_owned(),
    }
}
