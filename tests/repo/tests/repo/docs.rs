//! Checks the references in the documentation: files, headings and tests.

use std::fs;
use std::path::{Path, PathBuf};

/// The names of directories that hold builds, installed packages or git's own files.
const UNTRACKED: [&str; 7] = [
    "target",
    "node_modules",
    "venv",
    "conda",
    "cloud-tools",
    "home",
    ".git",
];

/// Reads all files below `path` with this extension, apart from installed packages and builds.
fn read(path: &Path, extension: &str, found: &mut Vec<(PathBuf, String)>) {
    if path.is_dir() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_installed = path.join("pyvenv.cfg").exists();
        if !is_installed && !UNTRACKED.contains(&name.as_ref()) {
            for entry in fs::read_dir(path).unwrap() {
                read(&entry.unwrap().path(), extension, found);
            }
        }
    } else if path.extension().is_some_and(|e| e == extension) {
        found.push((path.to_owned(), fs::read_to_string(path).unwrap()));
    }
}

fn all(extension: &str) -> Vec<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .unwrap();
    let mut found = Vec::new();
    read(&root, extension, &mut found);
    found
}

/// The name under which GitHub links to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter_map(|c| match c {
        ' ' | '-' => Some('-'),
        '_' => Some('_'),
        c if c.is_alphanumeric() => Some(c.to_ascii_lowercase()),
        _ => None,
    });
    kept.collect()
}

fn has_heading(page: &str, wanted: &str) -> bool {
    let mut headings = page.lines().filter(|line| line.starts_with('#'));
    headings.any(|line| anchor(line.trim_start_matches('#')) == wanted)
}

#[test]
fn links_in_the_docs_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for (page, text) in all("md") {
        // Every second part is a code block.
        let prose = text.split("\n```").step_by(2);
        let links = prose.flat_map(|part| part.split("](").skip(1));
        for link in links.filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.with_file_name(file),
            };
            let exists = match heading {
                "" => target.exists(),
                heading => {
                    fs::read_to_string(&target).is_ok_and(|text| has_heading(&text, heading))
                }
            };
            if !exists {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The Markdown files and the guarantees that `text` names, without the files of other websites.
fn references(text: &str) -> Vec<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"._-/".contains(c));
    let is_file = |word: &str| word.ends_with(".md") && !word.starts_with("//");
    let is_guarantee = |word: &str| {
        word.strip_prefix('G')
            .is_some_and(|number| number.parse::<u8>().is_ok())
    };
    words
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| is_file(word) || is_guarantee(word))
        .map(|word| word.trim_start_matches(['.', '/']))
        .filter(|word| *word != "md")
        .collect()
}

/// Comments and messages name documents without a link, often by the end of their path.
#[test]
fn documents_and_guarantees_that_any_text_names_exist() {
    let pages = all("md");
    let guarantees = include_str!("../../../../docs/internals/invariants.md");
    let exists = |name: &str| {
        pages.iter().any(|(page, _)| page.ends_with(name))
            || guarantees.contains(&format!("\n### {name}: "))
    };
    let mut missing = Vec::new();
    for extension in ["rs", "proto", "toml", "yaml", "html", "md"] {
        for (file, text) in all(extension) {
            let names = references(&text).into_iter().filter(|name| !exists(name));
            missing.extend(names.map(|name| format!("{}: {name}", file.display())));
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn references_are_found_in_prose() {
    let text = "See ../docs/guides/audit.md#export (G10), SECURITY.md. Not https://example.org/a.md, *.md or 10G.";
    assert_eq!(
        references(text),
        ["docs/guides/audit.md", "G10", "SECURITY.md"]
    );
}

/// `docs/SUMMARY.md` is the table of contents of the website. Of the design notes, it has only the
/// index, which lists the others.
#[test]
fn each_page_is_on_the_website_once() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    let summary = fs::read_to_string(docs.join("SUMMARY.md")).unwrap();
    let links = summary.split("](").skip(1);
    let mut listed: Vec<&str> = links.map(|rest| rest.split(')').next().unwrap()).collect();
    listed.sort_unstable();
    let mut pages = Vec::new();
    read(&docs, "md", &mut pages);
    let pages = pages
        .iter()
        .map(|(page, _)| page.strip_prefix(&docs).unwrap());
    let mut pages: Vec<&str> = pages.filter_map(Path::to_str).collect();
    let index = fs::read_to_string(docs.join("internals/README.md")).unwrap();
    let is_listed_note = |page: &str| {
        page.strip_prefix("internals/")
            .is_some_and(|note| index.contains(&format!("]({note})")))
    };
    pages.retain(|page| *page != "SUMMARY.md" && !is_listed_note(page));
    pages.sort_unstable();
    assert_eq!(listed, pages);
}

#[test]
fn tests_that_the_docs_name_exist() {
    let sources = all("rs");
    for (page, text) in all("md") {
        if !page.ends_with("internals/testing.md") && !page.ends_with("internals/invariants.md") {
            continue;
        }
        // Test names are the longest words in code style; settings and commands are shorter.
        let spans: Vec<&str> = text.split('`').collect();
        let named: Vec<_> = spans
            .windows(2)
            .skip(1)
            .step_by(2)
            .filter(|span| span[0].matches('_').count() > 2)
            .collect();
        assert!(named.len() > 20, "{} names {named:?}", page.display());
        for span in named {
            let definition = format!("fn {}(", span[0]);
            // A link has to lead to the file that has the test.
            let linked = span[1].strip_prefix("](").and_then(|l| l.split(')').next());
            let exists = match linked {
                Some(file) => fs::read_to_string(page.with_file_name(file))
                    .is_ok_and(|text| text.contains(&definition)),
                None => sources.iter().any(|(_, text)| text.contains(&definition)),
            };
            assert!(exists, "{}: no {} in {linked:?}", page.display(), span[0]);
        }
    }
}

fn read_in_docs(path: &str) -> Option<String> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs");
    fs::read_to_string(docs.join(path)).ok()
}

/// Whether a page below `docs` exists, and has the heading if `link` ends with one.
fn is_in_docs(link: &str) -> bool {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    read_in_docs(file).is_some_and(|text| heading.is_empty() || has_heading(&text, heading))
}

/// Messages, alert rules and settings files of earlier releases send their readers to these places.
#[test]
fn pages_that_released_programs_name_stay_where_they_are() {
    let named = [
        "concepts/encryption.md",
        "guarantees.md",
        "guides/agents/README.md",
        "guides/alerts.md#checks",
        "guides/alerts.md#replicas",
        "guides/alerts.md#shared-agents",
        "guides/alerts.md#the-api",
        "guides/alerts.md#tokens",
        "guides/audit.md",
        "guides/containers.md",
        "guides/integrations/README.md",
        "guides/keyless.md",
        "guides/kubernetes.md",
        "guides/migration.md",
        "guides/operations.md",
        "guides/run-a-cluster.md",
        "guides/troubleshooting.md#a-replica-that-differs",
        "guides/troubleshooting.md#conflicting-histories",
        "reference/limits.md",
        "reference/profiles.md",
    ];
    let missing: Vec<_> = named.iter().filter(|link| !is_in_docs(link)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

/// The address of the website to which `link` leads from the address `from`.
fn resolve(from: &str, link: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

#[test]
fn redirects_lead_to_pages_and_headings_of_the_website() {
    let (book, summary) = (read_in_docs("book.toml"), read_in_docs("SUMMARY.md"));
    let (book, summary) = (book.unwrap(), summary.unwrap());
    let redirects: Vec<(&str, &str)> = book
        .lines()
        .filter_map(|line| line.strip_prefix("\"/")?.split_once("\" = \""))
        .map(|(from, link)| (from, link.trim_end_matches('"')))
        .collect();
    assert!(redirects.len() > 100, "{redirects:?}");

    let is_on_website = |address: &str| {
        let link = address.replace("index.html", "README.html");
        let link = link.replace(".html", ".md");
        let file = link.split('#').next().unwrap();
        summary.contains(&format!("]({file})")) && is_in_docs(&link)
    };
    let mut broken = Vec::new();
    for (from, link) in &redirects {
        let mut target = resolve(from, link);
        if let Some((next, link)) = redirects.iter().find(|(next, _)| *next == target) {
            target = resolve(next, link);
        }
        if is_on_website(from) || !is_on_website(&target) {
            broken.push(format!("{from}: {target}"));
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The reason codes in the agent's source: texts that follow a status or `temporary(`.
fn reasons_in(source: &str) -> Vec<&str> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let parts: Vec<&str> = product.split('"').collect();
    let mut reasons = Vec::new();
    for pair in parts.windows(2) {
        let (before, text) = (pair[0].trim_end(), pair[1]);
        let last_word = before.rsplit([' ', '(']).next().unwrap();
        let is_constant = last_word.starts_with("StatusCode::") && last_word.ends_with(',');
        let follows_status = is_constant || last_word == "status,";
        let is_code = !text.is_empty() && !text.contains([' ', '/', '{', '\\']);
        if is_code && (follows_status || before.ends_with("temporary(")) {
            reasons.push(text);
        }
    }
    reasons
}

#[test]
fn troubleshooting_has_each_reason_of_the_agent() {
    let sources = all("rs");
    let mut reasons = Vec::new();
    for (file, text) in &sources {
        let file = file.to_string_lossy();
        if file.contains("crates/agent/src/") && !file.contains("/metadata/") {
            reasons.extend(reasons_in(text));
        } else if file.ends_with("crates/client/src/placeholder/resolver.rs") {
            let texts = text.split('"');
            reasons.extend(texts.filter(|text| text.starts_with("credential_")));
        }
    }
    reasons.sort_unstable();
    reasons.dedup();
    assert!(reasons.len() >= 34, "{reasons:?}");

    let page = read_in_docs("guides/troubleshooting.md").unwrap();
    reasons.retain(|reason| !page.contains(&format!("\n| `{reason}` | ")));
    assert!(reasons.is_empty(), "{reasons:#?}");
}
