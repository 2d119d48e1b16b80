//! Writes Markdown that a forge and mdBook show alike.

use std::fmt::Write as _;

/// Makes one line of a plain text. What the text has in backticks stays code. Sections like `[http]` become code. So
/// do quoted values and flags, because mdBook would turn their quotes and hyphens into typographic ones.
pub fn text(plain: &str) -> String {
    let line = plain.split_whitespace().collect::<Vec<_>>().join(" ");
    let quoted = |outside: &str| alternate(outside, '"', words, |value| format!("`\"{value}\"`"));
    alternate(&line, '`', quoted, |code| format!("`{code}`"))
}

/// Maps the parts of `text` that are outside and inside pairs of `mark`. If a mark lacks its pair, all is outside.
fn alternate(text: &str, mark: char, outside: impl Fn(&str) -> String, inside: impl Fn(&str) -> String) -> String {
    if text.matches(mark).count() % 2 == 1 {
        return outside(text);
    }
    text.split(mark).enumerate().map(|(i, part)| if i % 2 == 0 { outside(part) } else { inside(part) }).collect()
}

fn words(text: &str) -> String {
    let word = |word: &str| {
        let code = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric() && c != ']');
        match code.starts_with("--") || code.starts_with('[') && code.ends_with(']') {
            true => format!("`{code}`{}", escaped(&word[code.len()..])),
            false => escaped(word),
        }
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

fn escaped(word: &str) -> String {
    let marked = ['\\', '`', '*', '[', ']', '~'].iter().fold(word.to_owned(), |w, c| w.replace(*c, &format!("\\{c}")));
    marked.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace("--", "\\-\\-")
}

/// The text with a full stop at its end.
pub fn sentence(text: &str) -> String {
    if text.is_empty() || text.ends_with('.') { text.to_owned() } else { format!("{text}.") }
}

/// A table and an empty line, or nothing if there are no rows. The cells are Markdown.
pub fn table<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut body = String::new();
    for row in rows {
        writeln!(body, "| {} |", row.map(|cell| cell.replace('|', "\\|")).join(" | ")).unwrap();
    }
    if body.is_empty() { body } else { format!("| {} |\n|{}\n{body}\n", head.join(" | "), " --- |".repeat(N)) }
}

/// The anchor that GitHub and mdBook make from a heading.
pub fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = kept.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

/// A link to a heading of the same page.
pub fn link(heading: &str) -> String {
    format!("[{heading}](#{})", anchor(heading))
}

#[test]
fn markdown_syntax_in_text_is_escaped() {
    let plain = "Use <!-- x --> or *.toml,\n[a](b), --seed, [[limit]], \"a<b\" and `c<d` for a|b";
    let written = r#"Use &lt;!\-\- x \-\-&gt; or \*.toml, \[a\](b), `--seed`, `[[limit]]`, `"a<b"` and `c<d` for a\|b"#;
    assert_eq!(table(["h"], [[text(plain)]]), format!("| h |\n| --- |\n| {written} |\n\n"));
}
