//! Finds and parses the files of `apply`, and converts their objects to API messages. Each object
//! keeps its YAML node, so that a problem can be reported with its file and line.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use evermint_files::{decode, read_from};
use evermint_process::exit::usage;
use evermint_profiles::yaml::{self, Limits, YamlNode, YamlValue};
use evermint_proto::v1;
use prost::Message as _;
use serde::Serialize;

use super::format::Document;
use super::secrets::{Secrets, resolve};
use super::{request, schema};
use crate::common::output_file::directory;

/// Room for the largest workspace in one file.
const LIMITS: Limits = Limits {
    bytes: 32 << 20,
    nodes: 3_000_000,
    documents: 100_000,
    anchors: true,
};
/// The deepest nesting of directories. It also ends a loop of symbolic links.
const DEPTH_MAX: usize = 16;
/// The most problems that one error message lists.
const SHOWN_MAX: usize = 50;

/// The kinds of objects. Each one refers only to earlier ones.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display, strum::EnumString,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub(super) enum Kind {
    PlatformProfile,
    Profile,
    Provider,
    Connector,
    Route,
    Sandbox,
    Client,
    Webhook,
}

/// The lists of a document.
const LISTS: [(&str, Kind); 8] = [
    ("platform_profiles", Kind::PlatformProfile),
    ("profiles", Kind::Profile),
    ("providers", Kind::Provider),
    ("connectors", Kind::Connector),
    ("routes", Kind::Route),
    ("sandboxes", Kind::Sandbox),
    ("clients", Kind::Client),
    ("webhooks", Kind::Webhook),
];

impl Kind {
    /// Whether the cluster may generate a secret for a new one, which it shows only once.
    pub(super) fn has_secret(self) -> bool {
        matches!(self, Self::Client | Self::Webhook)
    }
}

/// Names an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct ObjectName {
    /// Empty for a profile of all workspaces.
    pub(super) workspace: String,
    pub(super) kind: Kind,
    pub(super) name: String,
}

impl ObjectName {
    /// Another object of its workspace.
    pub(super) fn sibling(&self, kind: Kind, name: &str) -> Self {
        Self {
            workspace: self.workspace.clone(),
            kind,
            name: name.to_owned(),
        }
    }

    /// The objects that this object's `resource` may refer to. Each name can be that of a provider
    /// or of a connector.
    pub(super) fn sources(&self, resource: &v1::Resource) -> Vec<Self> {
        let both = |name| [Kind::Provider, Kind::Connector].map(|kind| self.sibling(kind, name));
        request::providers_of(resource).flat_map(both).collect()
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.workspace.as_str() {
            "" | "default" => write!(f, "{} {}", self.kind, self.name),
            workspace => write!(f, "{} {workspace}/{}", self.kind, self.name),
        }
    }
}

/// An object of a file.
pub(super) struct Declared {
    /// Its API message in protobuf encoding, which takes a tenth of the memory of the decoded form.
    pub(super) encoded: Vec<u8>,
    /// Gets the secret of a new client or webhook.
    pub(super) secret_file: Option<PathBuf>,
    file: PathBuf,
    node: YamlNode,
}

impl Declared {
    pub(super) fn resource(&self) -> v1::Resource {
        v1::Resource::decode(&*self.encoded).expect("this program has encoded it")
    }

    /// Whether it has `key: []` at any depth.
    pub(super) fn has_empty_list(&self, key: &str) -> bool {
        fn contains_empty_list(node: &YamlNode, key: &str) -> bool {
            let mut inner = node
                .entries()
                .iter()
                .map(|(_, value)| value)
                .chain(node.items());
            node.get(key)
                .is_some_and(|list| list.value == YamlValue::List(Vec::new()))
                || inner.any(|inner| contains_empty_list(inner, key))
        }
        contains_empty_list(&self.node, key)
    }

    /// The former name of a provider.
    pub(super) fn renamed_from(&self) -> Option<&str> {
        self.node.get("renamed_from")?.text()
    }

    /// `FILE:LINE` of a field, which is spelled as in the API.
    pub(super) fn place(&self, field: &str) -> String {
        place(&self.file, line_of(&self.node, field))
    }
}

fn place(file: &Path, line: usize) -> String {
    format!("{}:{line}", file.display())
}

/// The line of the deepest part of `field` that the object has.
fn line_of(mut node: &YamlNode, field: &str) -> usize {
    let mut line = node.line;
    for part in field.split(['.', '[', ']', '"']).filter(|p| !p.is_empty()) {
        let found = match (&node.value, part.parse::<usize>()) {
            (YamlValue::List(items), Ok(i)) => items.get(i).map(|item| (item.line, item)),
            _ => find_key(node, part).or_else(|| find_key(node, part.strip_suffix("_ms")?)),
        };
        (line, node) = found.unwrap_or((line, node));
    }
    line
}

/// The value of `key` in a tree, with the line of the key.
fn find_key<'n>(node: &'n YamlNode, key: &str) -> Option<(usize, &'n YamlNode)> {
    let own = node.entries().iter().find(|(k, _)| k.text == key);
    let mut inner = node.entries().iter().map(|(_, v)| v).chain(node.items());
    own.map(|(k, value)| (k.line, value))
        .or_else(|| inner.find_map(|inner| find_key(inner, key)))
}

/// The error for problems in the files.
pub(super) fn refusal(problems: &[String]) -> anyhow::Error {
    let shown = problems.iter().take(SHOWN_MAX);
    let mut text: String = shown.map(|problem| format!("\n  {problem}")).collect();
    if problems.len() > SHOWN_MAX {
        text += &format!("\n  and {} more", problems.len() - SHOWN_MAX);
    }
    usage(format!("nothing was changed:{text}"))
}

/// The contents of all files.
#[derive(Default)]
pub(super) struct Files {
    pub(super) objects: BTreeMap<ObjectName, Declared>,
    /// The set that the files name.
    pub(super) set: Option<String>,
    /// The workspaces for which a document has a list, also an empty one; `""` for the profiles of
    /// the platform.
    pub(super) workspaces: BTreeSet<String>,
    /// The files that hold only white space, as after a template step that failed.
    pub(super) blank: Vec<PathBuf>,
    /// The YAML files, and the files from which their secrets come.
    pub(super) inputs: BTreeSet<PathBuf>,
    secrets: Secrets,
    problems: Vec<String>,
}

impl Files {
    /// Reads files with their secrets. Documents without a workspace are for `workspace`.
    pub(super) fn read(paths: &[PathBuf], workspace: &str) -> Result<Self> {
        if workspace.is_empty() {
            return Err(usage(
                "--workspace is empty; name a workspace, or leave the option out",
            ));
        }

        let mut files = Self::default();
        for path in paths {
            let mut found = Vec::new();
            collect_yaml_files(path, 0, &mut found)?;
            if found.is_empty() {
                return Err(usage(format!(
                    "{} has no *.yaml or *.yml file",
                    path.display()
                )));
            }
            for file in found {
                if files
                    .inputs
                    .insert(file.canonicalize().unwrap_or_else(|_| file.clone()))
                {
                    files.add_file(&file, workspace)?;
                }
            }
        }
        files.inputs.append(&mut files.secrets.files);

        if files.problems.is_empty() {
            Ok(files)
        } else {
            Err(refusal(&files.problems))
        }
    }

    fn add_file(&mut self, file: &Path, workspace: &str) -> Result<()> {
        let bytes = if file == Path::new("-") {
            read_from(std::io::stdin().lock(), LIMITS.bytes)
        } else {
            evermint_files::read(file, LIMITS.bytes)
        };
        let bytes =
            bytes.map_err(|error| usage(format!("cannot read {}: {error}", file.display())))?;
        let text = decode(&bytes)
            .map_err(|problem| usage(format!("{} {}", file.display(), problem.with_path(file))))?;
        drop(bytes);
        if text.trim().is_empty() {
            self.blank.push(file.to_owned());
        }
        match yaml::documents_within(&text, &LIMITS) {
            Ok(documents) => {
                for document in documents {
                    self.add_document(file, document, workspace);
                }
            }
            Err(finding) => {
                let place = place(file, finding.line.unwrap_or(1));
                self.problems
                    .push(format!("{place}: the file {}", finding.error.problem));
            }
        }
        Ok(())
    }

    fn add_document(&mut self, file: &Path, mut node: YamlNode, workspace: &str) {
        // A file for `provider profile import` is a profile of the workspace.
        if node.get("id").is_some() {
            self.workspaces.insert(workspace.to_owned());
            return self.add(file, workspace, ("profiles", Kind::Profile), node);
        }
        // Objects are converted one at a time, so that no second copy of a large document is in
        // memory.
        let mut lists = Vec::new();
        if let YamlValue::Map(entries) = &mut node.value {
            for (key, value) in entries {
                if let YamlValue::List(items) = &mut value.value
                    && let Some(list) = LISTS.iter().find(|list| list.0 == key.text)
                {
                    lists.push((*list, std::mem::take(items)));
                }
            }
        }

        let document: Document = self
            .record_mistakes(file, schema::read(&node, None))
            .unwrap_or_default();
        if !document.set.is_empty()
            && *self.set.get_or_insert_with(|| document.set.clone()) != document.set
        {
            let place = place(file, line_of(&node, "set"));
            self.problems.push(format!(
                "{place}: another document names another set; apply them separately"
            ));
        }
        let workspace = Some(document.workspace.as_str())
            .filter(|w| !w.is_empty())
            .unwrap_or(workspace);
        for (list, nodes) in lists {
            let workspace = if list.1 == Kind::PlatformProfile {
                ""
            } else {
                workspace
            };
            self.workspaces.insert(workspace.to_owned());
            for node in nodes {
                self.add(file, workspace, list, node);
            }
        }
    }

    /// Returns the value, or adds the mistakes to the problems and returns `None`.
    fn record_mistakes<T>(
        &mut self,
        file: &Path,
        read: Result<T, Vec<schema::Mistake>>,
    ) -> Option<T> {
        let with_place = |(line, text)| format!("{}: {text}", place(file, line));
        read.map_err(|mistakes| self.problems.extend(mistakes.into_iter().map(with_place)))
            .ok()
    }

    /// Converts and stores one entry of a top-level list, or records why that is not possible.
    fn add(&mut self, file: &Path, workspace: &str, (list, kind): (&str, Kind), node: YamlNode) {
        let (secrets, dir, list) = (&mut self.secrets, directory(file), Some(list));
        let read = match kind {
            Kind::PlatformProfile | Kind::Profile => schema::read(&node, list)
                .map(|text| Ok(request::profile(text, kind == Kind::PlatformProfile))),
            Kind::Provider => {
                schema::read(&node, list).map(|given| request::provider(given, secrets, dir))
            }
            Kind::Connector => {
                schema::read(&node, list).map(|given| request::connector(given, secrets, dir))
            }
            Kind::Route => schema::read(&node, list).map(request::route),
            Kind::Sandbox => schema::read(&node, list).map(|given| Ok(request::sandbox(given))),
            Kind::Client => schema::read(&node, list).map(request::client),
            Kind::Webhook => {
                schema::read(&node, list).map(|given| request::webhook(given, secrets, dir))
            }
        };
        let Some(resource) = self.record_mistakes(file, read) else {
            return;
        };

        let text = |key| node.get(key).and_then(YamlNode::text);
        let name = match kind {
            Kind::PlatformProfile | Kind::Profile => text("id").unwrap_or_default(),
            _ => text("name").unwrap_or(request::DEFAULT_ROUTE),
        };
        let name = ObjectName {
            workspace: workspace.to_owned(),
            kind,
            name: name.to_owned(),
        };

        let (field, problem) = match (resource, self.objects.get(&name)) {
            (_, Some(first)) => (
                String::new(),
                format!("is also declared at {}", first.place("")),
            ),
            (Err(error), None) => (error.field.clone(), error.to_string()),
            (Ok(resource), None) => {
                let declared = Declared {
                    encoded: resource.encode_to_vec(),
                    secret_file: text("secret_file").map(|path| resolve(directory(file), path)),
                    file: file.to_owned(),
                    node,
                };
                self.objects.insert(name, declared);
                return;
            }
        };
        let place = place(file, line_of(&node, &field));
        self.problems.push(format!("{place}: {name}: {problem}"));
    }
}

/// Adds a file, or the YAML files below a directory in the order of their names. Hidden ones are
/// left out.
fn collect_yaml_files(path: &Path, depth: usize, found: &mut Vec<PathBuf>) -> Result<()> {
    if !path.is_dir() {
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        if depth == 0 || extension == "yaml" || extension == "yml" {
            found.push(path.to_owned());
        }
        return Ok(());
    }
    if depth > DEPTH_MAX {
        return Err(usage(format!("{} is nested too deeply", path.display())));
    }
    let read_failed = || format!("cannot read {}", path.display());
    let entries = std::fs::read_dir(path).with_context(read_failed)?;
    let names = entries.map(|entry| Ok(entry?.file_name()));
    let names: BTreeSet<_> = names.collect::<Result<_>>().with_context(read_failed)?;
    for name in names
        .iter()
        .filter(|name| !name.as_encoded_bytes().starts_with(b"."))
    {
        collect_yaml_files(&path.join(name), depth + 1, found)?;
    }
    Ok(())
}
