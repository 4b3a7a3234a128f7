//! Checks the references in the documentation: files, headings and tests.

use std::fs;
use std::path::{Path, PathBuf};

/// Reads all files below `path` with this extension, apart from installed packages and builds.
fn read(path: &Path, extension: &str, found: &mut Vec<(PathBuf, String)>) {
    if path.is_dir() {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if ![
            "target",
            "node_modules",
            "venv",
            "conda",
            "cloud-tools",
            "home",
            ".git",
        ]
        .contains(&name.as_ref())
        {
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
                heading => fs::read_to_string(&target).is_ok_and(|text| {
                    let headings = text.lines().filter(|line| line.starts_with('#'));
                    let mut anchors = headings.map(|line| anchor(line.trim_start_matches('#')));
                    anchors.any(|anchor| anchor == heading)
                }),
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
