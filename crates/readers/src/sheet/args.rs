//! The arguments that all imports share.

use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use encoding_rs::Encoding;

use super::dates::DateOrder;

/// A CSV file, and how to read it.
#[derive(Args, Clone, Debug)]
pub struct SheetArgs {
    /// The CSV file, or - for standard input.
    pub file: PathBuf,
    /// Check the file, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// The column that has the keys.
    #[arg(long, value_name = "NAME", default_value = "key", value_parser = NonEmptyStringValueParser::new())]
    pub key_column: String,
    /// A column to leave out, such as the customer's name. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub skip_column: Vec<String>,
    /// Leave out all columns that the import does not know.
    #[arg(long)]
    pub only_known_columns: bool,
    /// The order in dates like 1/2/2026 [default: the one that other rows of the column show].
    #[arg(long, value_name = "ORDER", value_enum, ignore_case = true)]
    pub date_order: Option<DateOrder>,
    /// The file's encoding, like windows-1252 or shift_jis. A byte order mark overrides it [default: UTF-8].
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
}

pub fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(name.as_bytes())
        .ok_or("it must be like utf-8, utf-16le, windows-1250, windows-1252, macintosh, shift_jis or gbk")
}
