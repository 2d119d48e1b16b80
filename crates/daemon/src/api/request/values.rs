//! JSON values that are read more strictly than serde does by itself.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};

use super::invalid;
use crate::api::problem::Problem;

/// A JSON object. A derived struct alone would also accept an array with its fields in order.
pub struct Object<T>(pub T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Members<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Members<T> {
            type Value = T;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
                T::deserialize(MapAccessDeserializer::new(map))
            }
        }
        deserializer.deserialize_map(Members(PhantomData)).map(Object)
    }
}

/// A JSON number as it was sent. A later step checks whether it is whole and in range, since that is another kind of
/// error.
pub enum Number {
    Whole(u64),
    Other(String),
}

impl Number {
    /// The number, if it is whole and at most `max`.
    pub fn whole(self, member: &str, max: u64) -> Result<u64, Problem> {
        let shown = match self {
            Self::Whole(n) if n <= max => return Ok(n),
            Self::Whole(n) => n.to_string(),
            Self::Other(text) => text,
        };
        Err(invalid(format!("{member} {shown} must be a whole number from 0 to {max}")))
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct AnyNumber;
        impl Visitor<'_> for AnyNumber {
            type Value = Number;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number")
            }
            fn visit_u64<E: de::Error>(self, n: u64) -> Result<Number, E> {
                Ok(Number::Whole(n))
            }
            fn visit_i64<E: de::Error>(self, n: i64) -> Result<Number, E> {
                Ok(u64::try_from(n).map_or_else(|_| Number::Other(n.to_string()), Number::Whole))
            }
            fn visit_f64<E: de::Error>(self, n: f64) -> Result<Number, E> {
                // JSON doesn't distinguish 1.0 from 1; up to 2^53, a float represents each whole number exactly
                let whole = n.fract() == 0.0 && (0.0..=9_007_199_254_740_992.0).contains(&n);
                Ok(if whole { Number::Whole(n as u64) } else { Number::Other(format!("{n:?}")) })
            }
        }
        deserializer.deserialize_any(AnyNumber)
    }
}
