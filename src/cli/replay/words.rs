//! The answers of a replay in sentences and tables. The terminal and the HTML report show the same ones.

use std::cmp::Reverse;

use spillgate_core::limit::Rule;
use spillgate_readers::log::Sources;
use spillgate_sim::report::words::{grouped, part_of, wrapped};
use spillgate_text::{counted, escaped, format_millis, printable};

use super::plans::rate_and_burst;
use super::results::{AccuracyResults, KeyResults, LimitResults, PlanResults, RecordingResults, Results};
use crate::cli::terminal_text::{table, whole_tokens};

/// How many of the keys that are nearest to their limit are shown.
const NEAR_KEYS_SHOWN: usize = 5;
/// How many rates that no plan defines are shown. There may be one for each customer.
const OWN_RATES_SHOWN: usize = 5;

/// The answers about a limit, or about one of its plans.
pub(super) struct Section {
    pub heading: String,
    /// The index of the plan that the answers cover. `None` if they cover several.
    pub plan: Option<usize>,
    pub answers: Vec<Answer>,
}

/// A question, and its answer.
pub(super) struct Answer {
    pub question: &'static str,
    pub text: String,
    pub header: Vec<&'static str>,
    /// The table is left out if it has no rows.
    pub rows: Vec<Vec<String>>,
}

/// The paragraphs before the first limit.
pub(super) fn introduction(results: &Results) -> Vec<String> {
    let noun = if results.requests == 1 { "request" } else { "requests" };
    let requests = format!("{} {noun}", grouped(results.requests));
    let span = format!("from {} to {}", results.from, results.until);

    let mut paragraphs = match &results.recording {
        None => vec![format!("Replayed {requests}, {span}."), sources(&results.fields)],
        Some(recording) => {
            let recorded = format!("Recorded {requests} at {}, {span}.", counted(recording.nodes.len(), "node"));
            [recorded].into_iter().chain(trial(recording)).collect()
        }
    };
    paragraphs.extend(results.notes.iter().cloned());
    paragraphs
}

fn trial(recording: &RecordingResults) -> Option<String> {
    let trial = recording.trial.as_ref()?;
    let burst = trial.burst.map(|burst| format!(" with a burst of {burst}")).unwrap_or_default();
    let plan = trial.plan.as_ref().map(|plan| format!(" for the plan {plan}")).unwrap_or_default();
    let denied = grouped(recording.denied);
    Some(format!("This tries {}{burst}{plan}. Under the present limit, the nodes have denied {denied}.", trial.rate))
}

/// Says that only one of `sample` keys was recorded.
pub(in crate::cli) fn sample_note(sample: u64) -> Option<String> {
    (sample > 1).then(|| {
        format!(
            "This is a sample, because a recording holds no more: it has all requests of one in {} keys. All counts \
             are those of the sample, which may lack the busiest key or a plan with few keys.",
            grouped(sample)
        )
    })
}

/// Says which fields of the log were read.
fn sources(fields: &Sources) -> String {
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

fn heading(limit: &LimitResults) -> String {
    let rule = &limit.rule;
    let dry_run = if rule.spec().enforce { "" } else { ", as a dry run" };
    format!("Limit {}: {}, {}{dry_run}", limit.name, rule.algorithm().as_str(), rate_and_burst(rule))
}

/// What the capacity of a rule is called.
pub(super) fn capacity_name(rule: &Rule) -> &'static str {
    if rule.algorithm().windowed() { "quota" } else { "burst" }
}

/// The section of a limit. If any key has another rate than the limit's own, one for each plan follows.
pub(super) fn sections(limit: &LimitResults, results: &Results) -> Vec<Section> {
    // a dry run denies nothing
    let is_real = results.has_real_denials() && limit.rule.spec().enforce;
    let question = if is_real { "Who was denied?" } else { "Who would be denied?" };
    let text = total_denials(limit, is_real);

    let shown = shown_plans(limit);
    if shown.iter().all(|plan| *plan == 0) {
        let plan = &limit.plans[0];
        let answers = [Some(denials(question, text, plan)), nearest(plan), advice(plan), cluster(limit)];
        return vec![Section {
            heading: heading(limit),
            plan: Some(0),
            answers: answers.into_iter().flatten().collect(),
        }];
    }

    let answers = [Some(overview(question, text, limit, &shown)), cluster(limit)].into_iter().flatten().collect();
    let of_plan = |index: usize| {
        let plan = &limit.plans[index];
        let text = denied_part(plan.denied, plan.requests, plan.denied_keys, plan.keys);
        let answers = [Some(denials(question, text, plan)), nearest(plan), advice(plan)];
        let rate = if plan.is_defined { format!(": {}", rate_and_burst(&plan.rule)) } else { String::new() };
        let heading = format!("Limit {}, plan {}{rate}", limit.name, plan.name);
        Section { heading, plan: Some(index), answers: answers.into_iter().flatten().collect() }
    };
    [Section { heading: heading(limit), plan: None, answers }]
        .into_iter()
        .chain(shown.into_iter().map(of_plan))
        .collect()
}

/// The indices of the plans with requests. Of the rates that no plan defines, those with the most denials come first.
fn shown_plans(limit: &LimitResults) -> Vec<usize> {
    let plans = &limit.plans;
    let active = (0..plans.len()).filter(|index| plans[*index].requests > 0);
    let (mut shown, mut others): (Vec<_>, Vec<_>) = active.partition(|index| plans[*index].is_defined);

    others.sort_by_key(|index| Reverse((plans[*index].denied, plans[*index].requests)));
    shown.extend(others.into_iter().take(OWN_RATES_SHOWN));
    shown
}

fn denied_part(denied: u64, requests: u64, denied_keys: u64, keys: u64) -> String {
    format!("{}, from {}.", part_of(denied, requests, "requests"), part_of(denied_keys, keys, "keys"))
}

fn total_denials(limit: &LimitResults, is_real: bool) -> String {
    if limit.requests == 0 {
        return "Nobody: the limit has counted no request.".to_owned();
    }

    let mut text = denied_part(limit.denied, limit.requests, limit.denied_keys, limit.keys);
    if limit.banned_keys > 0 {
        let verb = if is_real { "were" } else { "would be" };
        text += &format!(" {} of the keys {verb} banned.", grouped(limit.banned_keys));
    }
    if limit.denied_elsewhere > 0 {
        let verb = if is_real { "have denied" } else { "would deny" };
        text += &format!(" Other limits of the rule {verb} {} more.", grouped(limit.denied_elsewhere));
    }
    text
}

fn overview(question: &'static str, mut text: String, limit: &LimitResults, shown: &[usize]) -> Answer {
    let left_out = limit.plans.iter().filter(|plan| plan.requests > 0).count() - shown.len();
    if left_out > 0 {
        text += &format!(" --json also has {}.", counted(left_out, "further rate"));
    }

    let row = |index: &usize| {
        let plan = &limit.plans[*index];
        let counts = [plan.keys, plan.requests, plan.denied, plan.denied_keys].map(grouped);
        [plan.name.clone()].into_iter().chain(counts).collect()
    };
    let header = vec!["plan", "keys", "requests", "denied", "denied keys"];
    Answer { question, text, header, rows: shown.iter().map(row).collect() }
}

fn denials(question: &'static str, text: String, plan: &PlanResults) -> Answer {
    let has_examples = plan.most_denied.iter().any(|key| key.user_agent.is_some() || key.path.is_some());
    let mut header = vec!["key", "requests", "denied"];
    if has_examples {
        header.extend(["first path", "user agent"]);
    }
    let rows = plan.most_denied.iter().map(|key| denied_row(key)[..header.len()].to_vec()).collect();
    Answer { question, text, header, rows }
}

fn nearest(plan: &PlanResults) -> Option<Answer> {
    plan.nearest.first()?;
    let text = format!("Of the keys without a denial, these have used most of their {}.", capacity_name(&plan.rule));
    let rows = plan.nearest.iter().take(NEAR_KEYS_SHOWN).map(|key| {
        let used = format!("{} of {} ({} %)", grouped(key.peak), grouped(key.capacity), key.percent.floor());
        vec![printable(&key.key), grouped(key.requests), used]
    });
    Some(Answer {
        question: "Who is near the limit?",
        text,
        header: vec!["key", "requests", "most used"],
        rows: rows.collect(),
    })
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

fn advice(plan: &PlanResults) -> Option<Answer> {
    let rate = plan.rule.rate().to_string();
    let own = plan.smallest.iter().find(|smallest| smallest.rate == rate)?;
    let is_window = plan.rule.algorithm().windowed();
    let ordinary = plan.ordinary.as_ref()?;

    let mut text = if is_window { "A quota".to_owned() } else { format!("At {rate}, a burst") };
    if ordinary.capacity < own.all {
        let keys = part_of(ordinary.keys, plan.keys, "keys");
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
    if plan.rule.spec().max_delay.is_some() {
        text += " max_delay must also be long enough for the burst to drain.";
    }

    let rows = plan.smallest.iter().map(|smallest| {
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
    let mut out: String = introduction(results).iter().map(|paragraph| wrapped("", &escaped(paragraph))).collect();
    for Section { heading, answers, .. } in results.limits.iter().flat_map(|limit| sections(limit, results)) {
        out += &format!("\n{heading}\n");
        for Answer { question, text, header, rows } in answers {
            out += &format!("\n  {question}\n{}", wrapped("    ", &escaped(&text)));
            if !rows.is_empty() {
                out.extend(table(&header, rows).lines().map(|line| format!("      {line}\n")));
            }
        }
    }
    out
}
