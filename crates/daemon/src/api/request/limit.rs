//! Parses the field `limit` of a request.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer, MapAccess, Visitor};
use utoipa::ToSchema;

use super::Limit;
use super::rule::RuleBody;
use crate::api::problem::Problem;

/// A limit's name, or a rule as an object.
#[derive(ToSchema)]
#[serde(untagged)]
#[schema(as = NameOrRule)]
pub(super) enum LimitBody<'a> {
    Named(Cow<'a, str>),
    // boxed because it is large and rare
    Rule(Box<RuleBody>),
}

impl<'a> LimitBody<'a> {
    pub(super) fn limit(self) -> Result<Limit<'a>, Problem> {
        match self {
            Self::Named(name) => Ok(Limit::Named(name)),
            Self::Rule(body) => Ok(Limit::Inline(Arc::new(body.rule()?))),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for LimitBody<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct NameOrRule;
        impl<'de> Visitor<'de> for NameOrRule {
            type Value = LimitBody<'de>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a limit's name or an object with \"name\" and \"rate\"")
            }
            fn visit_borrowed_str<E: de::Error>(self, name: &'de str) -> Result<Self::Value, E> {
                Ok(LimitBody::Named(Cow::Borrowed(name)))
            }
            fn visit_str<E: de::Error>(self, name: &str) -> Result<Self::Value, E> {
                Ok(LimitBody::Named(Cow::Owned(name.to_owned())))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                RuleBody::deserialize(MapAccessDeserializer::new(map)).map(|rule| LimitBody::Rule(Box::new(rule)))
            }
        }
        deserializer.deserialize_any(NameOrRule)
    }
}
