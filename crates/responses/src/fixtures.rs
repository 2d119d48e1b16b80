//! Completes responses of which a test states only the fields that matter to it.

use serde::Serialize;
use serde_json::{Value, json};

use super::{
    Cluster, History, Key, Limit, LimitHistory, Member, NodeRates, NodeUse, Override, RecentUse, Redis, SeedHealth,
};

/// Gives an object, or each object of a list, the fields of `T` that it lacks.
pub fn complete<T: Default + Serialize>(mut given: Value) -> Value {
    fill::<T>(&mut given, "");
    given
}

/// Completes a [`Cluster`].
pub fn cluster(given: Value) -> Value {
    let mut cluster = complete::<Cluster>(given);
    fill::<Member>(&mut cluster, "/members");
    fill::<Redis>(&mut cluster, "/redis");
    fill::<SeedHealth>(&mut cluster, "/health/seeds");
    cluster
}

/// Completes a list of [`Limit`]s.
pub fn limits(given: Value) -> Value {
    let mut limits = complete::<Limit>(given);
    for limit in limits.as_array_mut().into_iter().flatten() {
        fill::<Override>(limit, "/overrides");
    }
    limits
}

/// Completes a [`History`].
pub fn history(given: Value) -> Value {
    let mut history = complete::<History>(given);
    fill::<NodeRates>(&mut history, "/nodes");
    fill::<LimitHistory>(&mut history, "/limits");
    history
}

/// Completes a [`Key`].
pub fn key(given: Value) -> Value {
    let mut key = complete::<Key>(given);
    fill::<RecentUse>(&mut key, "/recent");
    fill::<NodeUse>(&mut key, "/recent/nodes");
    key
}

fn fill<T: Default + Serialize>(response: &mut Value, pointer: &str) {
    let defaults = json!(T::default());
    match response.pointer_mut(pointer) {
        Some(Value::Array(items)) => items.iter_mut().for_each(|item| add_missing(item, &defaults)),
        Some(one) => add_missing(one, &defaults),
        None => {}
    }
}

fn add_missing(given: &mut Value, defaults: &Value) {
    let Some(fields) = given.as_object_mut() else { return };
    let Some(defaults) = defaults.as_object() else { return };

    for (name, default) in defaults {
        add_missing(fields.entry(name.as_str()).or_insert_with(|| default.clone()), default);
    }
}
