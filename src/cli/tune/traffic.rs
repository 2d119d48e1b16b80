//! Turns a collection into the requests that are analysed and saved, in the order of time.

use std::collections::HashMap;

use spillgate_core::time::Nanos;
use spillgate_recording::{Action, Outcome, Request, Sample};

use super::collection::Collection;
use super::rules::Analysed;
use crate::cli::replay::{MaskedKeys, Names, Sender, Terms, Traffic};

/// `rules` has an item for each of the collection's rules.
pub(super) fn of(collection: Collection, defined: Vec<Terms>, rules: &[Analysed]) -> Traffic {
    let Collection { sample: Sample { keys, mut requests, .. }, masked, span, full_at, .. } = collection;
    let mut span = span.unwrap_or_default();
    span.end = full_at.unwrap_or(span.end).max(span.start);

    let mut names = Names::default();
    let mut masked_keys = MaskedKeys::new();
    let mut name_of_handle = HashMap::new();
    let mut senders = Vec::with_capacity(keys.len());
    // by name: the time of the key's first request, the index of its sender, and what it had used before
    let mut starts = Vec::new();
    for (index, (id, key)) in (0..).zip(keys) {
        let name = *name_of_handle.entry(id.handle).or_insert_with(|| {
            let name = names.insert_full(key.text.into()).0;
            if masked.contains(&id) {
                masked_keys.insert(name);
            }
            name
        });
        let Analysed { terms, own_rule } = rules[key.rule].clone();
        senders.push(Sender { name: name as u32, terms, own_rule, priority: key.priority });

        starts.resize_with(names.len(), || (Nanos::MAX, 0, Vec::new()));
        if let Some((time, uses)) = key.start.filter(|(time, _)| *time < starts[name].0 && *time <= span.end) {
            starts[name] = (time, index, uses);
        }
    }

    // the first request has found the result of any earlier refund or reset
    let first_of = |request: &Request| starts[senders[request.key as usize].name as usize].0;
    requests.retain(|request| request.time >= first_of(request) && request.time <= span.end);
    span.start = requests.iter().map(|request| request.time).fold(span.start, Nanos::min);

    for (_, key, uses) in starts {
        let outcome = Outcome::Allowed;
        let earlier = |(time, action, cost)| Request { time, cost, key, stranded: 0, node: 0, action, outcome };
        requests.extend(uses.into_iter().map(earlier));
    }
    requests.sort_by_key(|request| (request.time, !request.action.is_earlier_usage()));

    let mut traffic = Traffic { span, defined, names, masked_keys, senders, requests };
    leave_new_bans_to_trials(&mut traffic);
    traffic
}

/// A ban that the recorded denials have caused depends on the limit, so a trial decides these requests again. A key that
/// was banned earlier, or by hand, stays banned under any limit.
fn leave_new_bans_to_trials(traffic: &mut Traffic) {
    let mut is_over_limit = vec![false; traffic.names.len()];
    for request in &mut traffic.requests {
        let Sender { name, terms, .. } = &traffic.senders[request.key as usize];
        let is_over_limit = &mut is_over_limit[*name as usize];

        if request.action == Action::Banned && *is_over_limit && terms.rule.spec().ban.is_some() {
            request.action = Action::Check;
        }
        *is_over_limit |= request.outcome == Outcome::OverLimit;
    }
}
