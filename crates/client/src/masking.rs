//! Keeps keys that may be credentials out of logs, errors and the output of `Debug`.

use percent_encoding::percent_decode_str;

const CREDENTIAL_BYTES_MIN: usize = 16;

/// A key for messages. A long one may be a credential, so it has only its last characters, like a secret key in the
/// daemon's lists.
pub(crate) fn shown(key: &str) -> String {
    if key.len() < CREDENTIAL_BYTES_MIN {
        return key.to_owned();
    }

    let last = key.char_indices().nth_back(3).map_or("", |(at, _)| &key[at..]);
    format!("…{last}")
}

/// Masks the key of a request's `path` in a text that may repeat it.
pub(crate) fn without_key(mut text: String, path: &str) -> String {
    let segments: Vec<_> = path.split('/').collect();
    let (["", "v1", "customers", segment]
    | ["", "v1", "limits", _, "keys", segment]
    | ["", "v1", "usage" | "bans", _, segment, ..]) = segments[..]
    else {
        return text;
    };

    let key = percent_decode_str(segment).decode_utf8_lossy();
    if key.len() < CREDENTIAL_BYTES_MIN {
        return text;
    }

    // the text may be JSON, and the daemon may cut a long key
    let masked = shown(&key).replace(['\\', '"'], "_");
    for start in [segment, &key].map(|whole| &whole[..whole.floor_char_boundary(CREDENTIAL_BYTES_MIN)]) {
        let mut parts = text.split(start);
        let head = parts.next().unwrap_or_default().to_owned();
        text = parts.fold(head, |head, part| head + &masked + part.trim_start_matches(|c| c != '\\' && c != '"'));
    }
    text
}

/// A field that has a key.
pub(crate) trait Masked {
    fn masked(&self) -> impl std::fmt::Debug;
}

impl Masked for String {
    fn masked(&self) -> impl std::fmt::Debug {
        shown(self)
    }
}

impl Masked for Option<String> {
    fn masked(&self) -> impl std::fmt::Debug {
        self.as_deref().map(shown)
    }
}

/// Implements `Debug` for a struct. The field before the semicolon has a key, and is masked.
macro_rules! debug_with_masked_key {
    ($name:ident { $key:ident; $($field:ident),+ }) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let Self { $key, $($field),+ } = self;
                f.debug_struct(stringify!($name))
                    .field(stringify!($key), &$crate::masking::Masked::masked($key))
                    $(.field(stringify!($field), $field))+
                    .finish()
            }
        }
    };
}

pub(crate) use debug_with_masked_key;
