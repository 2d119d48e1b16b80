//! The states in responses. A command may ask a newer node, so each type also keeps a word that it does not know.

use serde::{Deserialize, Serialize};

macro_rules! states {
    ($(#[$doc:meta])* $name:ident { $($state:ident = $word:literal),* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum $name {
            $(#[doc = $word] #[serde(rename = $word)] $state,)*
            /// Any other word.
            #[serde(untagged)]
            Unknown(String),
        }

        impl $name {
            /// The word in a response.
            #[must_use]
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$state => $word,)*
                    Self::Unknown(word) => word,
                }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::Unknown(String::new())
            }
        }
    };
}

states! {
    /// Whether a node decides checks.
    NodeState { Ready = "ready", Joining = "joining", Draining = "draining" }
}

states! {
    /// Where a seed leads.
    SeedState { Ok = "ok", Myself = "self", Silent = "silent", Refused = "refused" }
}

states! {
    /// Whether a server of Redis or Memcached responds.
    ServerState { Up = "up", Down = "down" }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn known_and_unknown_states_keep_their_words() {
        for (word, state) in [("self", SeedState::Myself), ("later", SeedState::Unknown("later".to_owned()))] {
            assert_eq!(serde_json::from_value::<SeedState>(json!(word)).unwrap(), state);
            assert_eq!((json!(state), state.as_str()), (json!(word), word));
        }
    }
}
