//! Writes commands that a user can paste into a shell.

use std::path::Path;

use spillgate_text::escaped;

use super::ClientArgs;

/// The `command` with its `arguments`, for the node that `client` reaches.
pub(super) fn for_same_node(client: &ClientArgs, command: &str, arguments: &[&str]) -> String {
    let credentials = &client.credentials;
    let flags = [
        ("addr", client.addr.as_deref().map(Path::new)),
        ("token-file", credentials.token_file.as_deref()),
        ("ca-file", credentials.ca_file.as_deref()),
        ("cert-file", credentials.cert_file.as_deref()),
        ("key-file", credentials.key_file.as_deref()),
    ];
    let flags = flags.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", word(value?.to_str()?))));

    let mut words = vec![format!("spillgate {command}")];
    words.extend(flags);
    if arguments.iter().any(|argument| argument.starts_with('-')) {
        words.push("--".to_owned());
    }
    words.extend(arguments.iter().map(|argument| word(argument)));
    words.join(" ")
}

/// Quotes `text` as one word. Visitors choose keys, so no character of it may have a meaning for a shell or a terminal.
pub(super) fn word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:@".contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }

    // fish reads a backslash in single quotes as an escape, which could end them early
    if escaped(text) == text && !text.contains('\\') {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }

    let shown = |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!(r"\x{byte:02x}") };
    format!("$'{}'", String::from_iter(text.bytes().map(shown)))
}
