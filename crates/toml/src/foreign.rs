//! Recognises what people paste into TOML files by mistake: other formats, and the spaces and quotes of web pages and
//! word processors.

/// Says which format a line has that is not TOML, and what to write instead. Returns `None` for an error in TOML.
pub(crate) fn recognise(line: &str) -> Option<String> {
    let line = line.trim();
    if line.starts_with("```") {
        return Some("this is a Markdown fence: delete the line, and the one that closes it".to_owned());
    }
    if line.starts_with('{') {
        return Some("this is JSON: write `key = value` lines under headers like [node]".to_owned());
    }
    if line == "---" {
        return Some("this is YAML: write `key = value` lines under headers like [node]".to_owned());
    }
    if line.contains(['“', '”', '„', '‘', '’']) {
        return Some("the quotes of this line are curly: write \" or '".to_owned());
    }
    if let Some(space) = line.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
        return Some(format!("this line has a space (U+{:04X}) that is none in TOML: write a plain one", space as u32));
    }
    let (key, value) = line.strip_prefix("- ").unwrap_or(line).split_once(':')?;
    let is_key = !key.is_empty() && key.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    match value.trim() {
        _ if !is_key || !value.is_empty() && !value.starts_with(' ') => None,
        "" => Some(format!("this is YAML: write [{key}], or [[{key}]] where there can be several")),
        _ => Some(format!("this is YAML: write `{key} = ...`, and text in quotes")),
    }
}
