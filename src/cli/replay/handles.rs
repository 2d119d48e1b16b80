//! The keys that the nodes have masked for a recording. Their names look like `…6789 (handle 00c0ffee00c0ffee)`.

use std::collections::HashSet;

/// Stands between the end of a secret key and its handle.
const BEFORE_HANDLE: &str = " (handle ";
/// The length of a handle in hexadecimal, with the closing parenthesis.
const HANDLE_BYTES: usize = 17;

/// The indices of the keys that the nodes have masked. A report shows these as they are, because a second mask would
/// hide the handle.
pub(in crate::cli) type MaskedKeys = HashSet<usize>;

/// The name that tells a secret key from others with the same `mask`.
pub(in crate::cli) fn name_with_handle(mask: &str, handle: u64) -> String {
    format!("{mask}{BEFORE_HANDLE}{handle:016x})")
}

/// The mask in a result of [`name_with_handle`]. Only the reader of files needs this, because a saved recording has the
/// mask and the handle in one column.
pub(super) fn parse_mask(name: &str) -> Option<&str> {
    let before_handle = name.get(..name.len().checked_sub(HANDLE_BYTES)?)?;
    before_handle.strip_suffix(BEFORE_HANDLE).filter(|mask| mask.contains('…'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mask_is_parsed_from_a_name_with_a_handle() {
        for mask in ["…", "…6789", "api_key=…6789"] {
            assert_eq!(parse_mask(&name_with_handle(mask, 7)), Some(mask));
        }
    }

    #[test]
    fn other_keys_have_no_mask() {
        for key in ["", "…6789", "…6789 (handle 7)", "alice (handle 0000000000000007)", "…………………"] {
            assert_eq!(parse_mask(key), None, "{key}");
        }
    }
}
