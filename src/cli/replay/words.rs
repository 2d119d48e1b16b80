//! The answers of a replay in sentences and tables. The terminal and the HTML report show the same ones.

use spillgate_sim::report::words::{grouped, part_of, wrapped};

use super::results::{AccuracyResults, KeyResults, LimitResults, Results};
use crate::cli::log::Sources;
use crate::cli::terminal_text::{escaped, format_millis, printable, table, whole_tokens};

/// A question about a limit, and its answer.
pub(super) struct Answer {
    pub question: &'static str,
    pub text: String,
    pub header: Vec<&'static str>,
    /// The table is left out if it has no rows.
    pub rows: Vec<Vec<String>>,
}

pub(super) fn introduction(results: &Results) -> String {
    let noun = if results.requests == 1 { "request" } else { "requests" };
    format!("Replayed {} {noun}, from {} to {}.", grouped(results.requests), results.from, results.until)
}

/// Says which fields of the log were read.
pub(super) fn sources(fields: &Sources) -> String {
    let name = |field: &Option<String>| {
        field.as_deref().map_or_else(|| "no field".to_owned(), |name| format!("\"{}\"", printable(name)))
    };
    let mut time = name(&fields.time);
    if fields.duration.is_some() {
        time += &format!(" minus {}", name(&fields.duration));
    }

    let client = name(&fields.client);
    if fields.cost.is_none() {
        return format!("The client is read from {client}, and the time from {time}.");
    }
    format!("The client is read from {client}, the time from {time}, and the cost from {}.", name(&fields.cost))
}

pub(super) fn heading(limit: &LimitResults) -> String {
    let rule = &limit.rule;
    let mut text = format!("Limit {}: {}, {}", limit.name, rule.algorithm().as_str(), rule.rate());
    if !rule.algorithm().windowed() && !rule.rate().is_fixed() {
        text += &format!(", burst {}", rule.capacity());
    }
    if !rule.spec().enforce {
        text += ", as a dry run";
    }
    text
}

/// What the capacity of a limit is called.
pub(super) fn capacity_name(limit: &LimitResults) -> &'static str {
    if limit.rule.algorithm().windowed() { "quota" } else { "burst" }
}

pub(super) fn answers(limit: &LimitResults) -> Vec<Answer> {
    [Some(denials(limit)), advice(limit), cluster(limit)].into_iter().flatten().collect()
}

fn denials(limit: &LimitResults) -> Answer {
    let requests = part_of(limit.denied, limit.requests, "requests");
    let mut text = format!("{requests}, from {}.", part_of(limit.denied_keys, limit.keys, "keys"));
    if limit.requests == 0 {
        "Nobody: the limit counts no request of the log.".clone_into(&mut text);
    }
    if limit.banned_keys > 0 {
        text += &format!(" {} of the keys would be banned.", grouped(limit.banned_keys));
    }
    if limit.denied_elsewhere > 0 {
        text += &format!(" Other limits of the rule would deny {} more.", grouped(limit.denied_elsewhere));
    }

    let has_examples = limit.most_denied.iter().any(|key| key.user_agent.is_some() || key.path.is_some());
    let mut header = vec!["key", "requests", "denied"];
    if has_examples {
        header.extend(["first path", "user agent"]);
    }
    let rows = limit.most_denied.iter().map(|key| denied_row(key)[..header.len()].to_vec()).collect();
    Answer { question: "Who would be denied?", text, header, rows }
}

fn denied_row(key: &KeyResults) -> [String; 5] {
    let ban = if key.banned { ", banned" } else { "" };
    let path = key.path.as_deref().unwrap_or("-");
    let user_agent = key.user_agent.as_deref().map_or("-", distinctive_part);
    [printable(&key.key), grouped(key.requests), grouped(key.denied) + ban, printable(path), printable(user_agent)]
}

/// Leaves out the start of a user agent that many bots share with browsers.
fn distinctive_part(user_agent: &str) -> &str {
    let rest = ["compatible; ", "like Gecko) "].iter().find_map(|start| user_agent.split_once(start));
    rest.map_or(user_agent, |(_, rest)| rest)
}

fn advice(limit: &LimitResults) -> Option<Answer> {
    let rate = limit.rule.rate().to_string();
    let own = limit.smallest.iter().find(|smallest| smallest.rate == rate)?;
    let is_window = limit.rule.algorithm().windowed();
    let ordinary = limit.ordinary.as_ref()?;

    let mut text = if is_window { "A quota".to_owned() } else { format!("At {rate}, a burst") };
    if ordinary.capacity < own.all {
        let keys = part_of(ordinary.keys, limit.keys - limit.keys_with_own_rate, "keys");
        text += &format!(
            " of {} serves the ordinary clients: {keys}. The busiest key needs {}.",
            ordinary.capacity, own.all
        );
    } else {
        text += &format!(" of {} denies nobody.", own.all);
    }
    text += if is_window {
        " These are the smallest quotas that serve a part of the keys."
    } else {
        " These are the smallest bursts for some rates."
    };
    if limit.keys_with_own_rate > 0 {
        text += &format!(" Keys with a rate of their own are left out ({}).", grouped(limit.keys_with_own_rate));
    }
    if limit.rule.spec().max_delay.is_some() {
        text += " max_delay must also be long enough for the burst to drain.";
    }

    let rows = limit.smallest.iter().map(|smallest| {
        let capacities = [smallest.p99, smallest.p999, smallest.all].map(|capacity| capacity.to_string());
        [smallest.rate.clone()].into_iter().chain(capacities).collect()
    });
    let header =
        vec![if is_window { "in place of" } else { "rate" }, "99 % of keys", "99.9 % of keys", "100 % of keys"];
    Some(Answer { question: "Which limit should I set?", text, header, rows: rows.collect() })
}

fn cluster(limit: &LimitResults) -> Option<Answer> {
    let cluster = limit.cluster.as_ref()?;
    let part = match cluster.seconds {
        _ if cluster.whole_log => "the whole log".to_owned(),
        seconds if cluster.has_earlier_usage => {
            format!(
                "only the {seconds} s with the most denials, from {}. Each denied key first takes what it had used before",
                cluster.from
            )
        }
        seconds if limit.denied > 0 => {
            format!(
                "only the {seconds} s with the most denials, from {}. Each key begins with all its tokens",
                cluster.from
            )
        }
        seconds => format!("only the busiest {seconds} s from {}. Each key begins with all its tokens", cluster.from),
    };

    let without_bans = if limit.rule.spec().ban.is_some() { " Bans are left out." } else { "" };
    let mut text = format!(
        "Simulated on {}: {part}.{without_bans} One node would deny {}. The overshoot is the most tokens that a key \
         got beyond its limit. A denial is wrong if its key kept the limit.",
        cluster.description,
        part_of(cluster.denied_by_one_node, cluster.requests, "requests"),
    );
    if cluster.denied_in_replay > cluster.denied_by_one_node {
        let denied = grouped(cluster.denied_in_replay);
        text += &format!(
            " The replay denies {denied} in that time, because it knows all earlier usage, bans and priorities."
        );
    }
    if limit.keys_with_own_rate > 0 {
        text += " A key keeps its first plan throughout.";
    }
    if let Some(undecided @ 1..) = cluster.accuracies.iter().map(|run| run.undecided).max() {
        text += &format!(" Up to {} of the requests got no decision.", grouped(undecided));
    }

    let header = vec!["accuracy", "denied", "overshoot", "wrong denials", "median wait", "p99 wait", "longest wait"];
    Some(Answer {
        question: "What would a cluster change?",
        text,
        header,
        rows: cluster.accuracies.iter().map(|run| accuracy_row(run, limit)).collect(),
    })
}

fn accuracy_row(run: &AccuracyResults, limit: &LimitResults) -> Vec<String> {
    let mark = if run.accuracy == limit.rule.spec().accuracy.as_str() { " (yours)" } else { "" };
    let counts =
        [run.accuracy.clone() + mark, grouped(run.denied), whole_tokens(run.overshoot), grouped(run.wrong_refusals)];
    counts.into_iter().chain([run.wait_median_ms, run.wait_p99_ms, run.wait_max_ms].map(format_millis)).collect()
}

pub(super) fn for_terminal(results: &Results) -> String {
    let mut out = wrapped("", &introduction(results)) + &wrapped("", &sources(&results.fields));
    out.extend(results.notes.iter().map(|note| wrapped("", &escaped(note))));
    for limit in &results.limits {
        out += &format!("\n{}\n", heading(limit));
        for Answer { question, text, header, rows } in answers(limit) {
            out += &format!("\n  {question}\n{}", wrapped("    ", &escaped(&text)));
            if !rows.is_empty() {
                out.extend(table(&header, rows).lines().map(|line| format!("      {line}\n")));
            }
        }
    }
    out
}
