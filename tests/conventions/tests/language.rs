//! Checks names, comments, messages and documents against the language rules of this project: name the
//! component and say what it does, with standard terms.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::{Path, PathBuf};

/// Lines of the form `old words: replacement`.
const GLOSSARY: &str = include_str!("glossary.txt");

const EXTENSIONS: &[&str] = &[
    "rs", "proto", "toml", "md", "yaml", "html", "css", "mjs", "py",
];

/// Words that must not begin a sentence or the name of a function.
const QUESTIONS: &[&str] = &["Who", "Whose", "What", "Whatever"];

/// Words that add nothing to a name.
const FILLERS: &str =
    "the a an its it of which what who how where when why whose this one their them is";

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy();
        // Build output and installed packages are not part of the repository.
        if name.starts_with('.') || ["target", "node_modules", "venv"].contains(&name.as_ref()) {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path
            .extension()
            .is_some_and(|e| EXTENSIONS.iter().any(|known| e == *known))
        {
            found.push(path);
        }
    }
}

/// Splits prose, `snake_case` and `CamelCase` into lower-case words.
fn words(text: &str) -> Vec<String> {
    let mut spaced = String::new();
    let mut previous = ' ';
    for c in text.chars() {
        if c.is_uppercase() && previous.is_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphanumeric() || c == '§' {
            c.to_ascii_lowercase()
        } else {
            ' '
        });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

/// The comments and string literals of a source text. Consecutive comment lines are one text; an empty
/// comment line or a heading ends it.
fn texts(source: &str) -> Vec<String> {
    let mut texts: Vec<String> = Vec::new();
    let mut in_comment = false;
    for line in source.lines().map(str::trim) {
        if let Some(comment) = line.strip_prefix("//").or(line.strip_prefix("# ")) {
            let comment = comment.trim_start_matches(['/', '!']).trim();
            match texts.last_mut() {
                Some(text) if in_comment => *text = format!("{text} {comment}"),
                _ => texts.push(comment.to_owned()),
            }
            in_comment = !comment.is_empty() && !comment.starts_with('#');
        } else {
            in_comment = false;
            texts.extend(line.split('"').skip(1).step_by(2).map(str::to_owned));
        }
    }
    texts
}

fn old_words(source: &str) -> Vec<String> {
    let text = format!(" {} ", words(source).join(" "));
    let mut problems = Vec::new();
    for line in GLOSSARY.lines() {
        let (olds, new) = line.split_once(": ").unwrap();
        for old in olds.split(", ") {
            // The number of a section follows its sign without a space.
            let end = if old.ends_with('§') { "" } else { " " };
            if text.contains(&format!(" {old}{end}")) {
                problems.push(format!("instead of {old:?}, write {new}"));
            }
        }
    }
    problems
}

fn missing_subjects(source: &str) -> Vec<String> {
    let mut problems = Vec::new();
    for sentence in texts(source).iter().flat_map(|text| text.split(". ")) {
        if sentence
            .trim()
            .split_once(' ')
            .is_some_and(|(first, _)| QUESTIONS.contains(&first))
        {
            problems.push(format!("begin with the subject: {sentence:?}"));
        }
    }
    for word in QUESTIONS {
        for start in [
            format!("fn {}_", word.to_lowercase()),
            format!("enum {word} "),
        ] {
            if source.contains(&start) {
                problems.push(format!("name the subject: {start}"));
            }
        }
    }
    problems
}

/// Finds docstrings that have no other words than the name of their item.
fn circular_docstrings(source: &str) -> Vec<String> {
    const KEYWORDS: &str = "pub crate super const async fn struct enum type mod trait";
    let is_in = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    let mut problems = Vec::new();
    let mut doc = String::new();
    for line in source.lines().map(str::trim) {
        if line.starts_with("///") {
            doc.push_str(line);
        } else if !doc.is_empty() && !line.starts_with("#[") {
            let mut parts = line.split(|c: char| !c.is_alphanumeric() && c != '_');
            let name = parts.find(|part| !part.is_empty() && !is_in(KEYWORDS, part));
            let name = words(name.unwrap_or(""));
            if words(&doc)
                .iter()
                .all(|word| name.contains(word) || is_in(FILLERS, word))
            {
                problems.push(format!("{doc:?} only repeats {line:?}"));
            }
            doc.clear();
        }
    }
    problems
}

fn problems(source: &str) -> Vec<String> {
    [
        old_words(source),
        missing_subjects(source),
        circular_docstrings(source),
    ]
    .concat()
}

#[test]
fn names_comments_and_messages_use_plain_language() {
    let mut files = Vec::new();
    sources(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."),
        &mut files,
    );
    let mut found = Vec::new();
    for file in files {
        for problem in problems(&fs::read_to_string(&file).unwrap()) {
            found.push(format!("{}: {problem}", file.display()));
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn each_rule_finds_its_mistake() {
    // A tilde splits each mistake, so that this file passes its own check.
    for (source, expected) in [
        ("/// Returns the token. Fails without one.\nfn token()", 0),
        ("// Wh~at a sandbox holds.", 1),
        ("// Returns it.\n// Wh~at a sandbox holds.", 1),
        ("/// # Errors\n/// Wh~at is wrong.", 1),
        ("description = \"Wh~at runs here\"", 1),
        ("fn wh~at_is_lost()", 1),
        ("const LOCK_PATI~ENCE: u8", 1),
        ("struct FrontDo~or;", 1),
        ("// The gateway\n// be~hind it.", 1),
        ("let lifetime = indoors;", 0),
        ("// See DES~IGN §3", 1),
        ("/// Which.\nid: u8,", 1),
        (
            "/// The id of a key.\n#[derive(Clone)]\npub(crate) struct KeyId;",
            1,
        ),
    ] {
        assert_eq!(
            problems(&source.replace('~', "")).len(),
            expected,
            "{source}"
        );
    }
}
