//! Edits one setting in the AWS configuration, and keeps every other byte.
//!
//! The syntax is that of botocore, which uses Python's `configparser`: names ignore case, `:` can
//! stand for `=`, and a line with a deeper indentation continues the setting before it.

use std::ops::Range;

const SETTING: &str = "credential_process";

/// A section of the file, from its `[title]` to the next one.
struct Section<'a> {
    title: &'a str,
    /// The index of the title's line.
    line: usize,
    /// The name of each setting in lower case, with the indexes of its lines.
    settings: Vec<(String, Range<usize>)>,
}

impl Section<'_> {
    fn is_profile(&self, profile: &str) -> bool {
        let name = self.title.strip_prefix("profile");
        let name = name.filter(|name| name.starts_with([' ', '\t']));
        let name = name.map(|name| name.trim().trim_matches(['"', '\'']));
        name == Some(profile) || (self.title == "default" && profile == "default")
    }
}

fn indentation(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

/// Whether a line is neither blank nor a comment.
fn has_content(line: &str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with(['#', ';'])
}

fn parse_sections<'a>(lines: &[&'a str]) -> Vec<Section<'a>> {
    let mut sections: Vec<Section<'a>> = Vec::new();
    for (index, line) in lines.iter().enumerate().filter(|(_, l)| has_content(l)) {
        let last = sections.last_mut().and_then(|s| s.settings.last_mut());
        let title = line
            .trim()
            .strip_prefix('[')
            .and_then(|l| l.split_once(']'));
        if let Some((_, range)) = last
            && indentation(line).len() > indentation(lines[range.start]).len()
        {
            range.end = index + 1;
        } else if let Some((title, _)) = title {
            sections.push(Section {
                title,
                line: index,
                settings: Vec::new(),
            });
        } else if let Some(section) = sections.last_mut() {
            let name = line.split(['=', ':']).next().unwrap_or_default();
            let name = name.trim().to_ascii_lowercase();
            section.settings.push((name, index..index + 1));
        }
    }
    sections
}

/// Whether a profile of this name can be written, so that all tools read the same name.
pub(super) fn is_name(profile: &str) -> bool {
    let is_special = |c: char| c.is_control() || "[]\"'\\#;".contains(c);
    !profile.is_empty() && profile.trim() == profile && !profile.contains(is_special)
}

/// Returns `config` with `credential_process` set in a profile. Adds the profile if it is missing.
pub(super) fn with_process(config: &str, profile: &str, process: &str) -> String {
    let line_end = if config.contains("\r\n") {
        "\r\n"
    } else {
        "\n"
    };
    let mut text = config.to_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push_str(line_end);
    }

    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let sections = parse_sections(&lines);
    // Of two sections for one profile, botocore uses the last.
    let Some(section) = sections.iter().rfind(|s| s.is_profile(profile)) else {
        let title = match profile {
            "default" => profile.to_owned(),
            name if name.contains(' ') => format!("profile \"{name}\""),
            name => format!("profile {name}"),
        };
        let gap = if text.is_empty() { "" } else { line_end };
        return format!("{text}{gap}[{title}]{line_end}{SETTING} = {process}{line_end}");
    };

    let existing = section.settings.iter().find(|(name, _)| name == SETTING);
    let replaced = existing.map_or(section.line + 1..section.line + 1, |(_, index)| {
        index.clone()
    });
    // With less indentation, the next line would become a part of the command.
    let next = lines[replaced.start..].iter().find(|l| has_content(l));
    let indentation = next.map_or("", |line| indentation(line));
    let (before, after) = (&lines[..replaced.start], &lines[replaced.end..]);
    let (before, after) = (before.concat(), after.concat());
    format!("{before}{indentation}{SETTING} = {process}{line_end}{after}")
}

/// Finds a setting of the profile that takes precedence over `credential_process`, so that the AWS
/// tools would never call the helper. It may be in the configuration or in the credentials file.
pub(super) fn preferred(config: &str, credentials: &str, profile: &str) -> Option<String> {
    let find = |text: &str, is_wanted: &dyn Fn(&Section<'_>) -> bool, names: &[&str]| {
        let lines: Vec<&str> = text.lines().collect();
        let section = parse_sections(&lines).into_iter().rfind(is_wanted)?;
        let mut settings = section.settings.into_iter().map(|(name, _)| name);
        settings.find(|name| names.contains(&name.as_str()))
    };
    let logins = ["role_arn", "sso_account_id", "web_identity_token_file"];
    find(config, &|s| s.is_profile(profile), &logins)
        .or_else(|| find(credentials, &|s| s.title == profile, &["aws_access_key_id"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_setting_is_added_or_replaced_and_every_other_byte_stays() {
        // `+` marks the place of the new line.
        for (config, expected) in [
            ("", "[profile p]\n+\n"),
            ("[p]\na = 1", "[p]\na = 1\n\n[profile p]\n+\n"),
            ("[profile p]\r\na=1\r\n", "[profile p]\r\n+\r\na=1\r\n"),
            ("[profile  \"p\"] # x\n", "[profile  \"p\"] # x\n+\n"),
            ("[profile p]\n\n  a = 1\n", "[profile p]\n  +\n\n  a = 1\n"),
            (
                "[profile p]\nCredential_Process: a\n  b\n# c\n[profile q]\ncredential_process = d\n",
                "[profile p]\n+\n# c\n[profile q]\ncredential_process = d\n",
            ),
            (
                "[profile p]\ns3 =\n  credential_process = a\n",
                "[profile p]\n+\ns3 =\n  credential_process = a\n",
            ),
        ] {
            let expected = expected.replace('+', "credential_process = new");
            assert_eq!(with_process(config, "p", "new"), expected);
            assert_eq!(with_process(&expected, "p", "new"), expected);
        }
        assert!(with_process("", "default", "new").starts_with("[default]\n"));
    }

    #[test]
    fn other_credentials_of_the_same_profile_are_found() {
        let (role, keys) = (
            "[profile p]\nrole_arn = r\n",
            "[p]\naws_access_key_id = k\n",
        );
        assert_eq!(preferred(role, "", "p").unwrap(), "role_arn");
        assert_eq!(preferred("", keys, "p").unwrap(), "aws_access_key_id");
        assert_eq!(preferred(role, keys, "q"), None);
    }
}
