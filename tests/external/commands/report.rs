//! Tests the report of `spillgate simulate` as readers see it: in a real browser, in narrow and wide windows, light and
//! dark.

use std::fs;
use std::path::Path;

use serde::Deserialize;
use spillgate_harness::browser::Browser;
use spillgate_harness::command::run_in;
use tempfile::TempDir;

/// One key in a cluster that is split in two for a while, with every strategy. So the report has the longest names,
/// bounds and overshoot. Messages take from a fraction of a millisecond to a second, so that histograms have many bars.
const SPLIT: &str = "question = 'What does a split cost?'\nduration = '6s'\n[nodes]\ncount = 4\ngossip_interval = '1ms'\n\
    [network]\nlatency = '300us'\nlatency_sigma = 1.5\n[[limit]]\nrate = '1000/s'\n[[workload]]\nload = 1.5\n\
    [[event]]\nat = '2s'\nkind = 'partition'\nsides = [['n1', 'n2'], ['n3', 'n4']]\nfor = '2s'\n";
/// Many keys under two limits, and nodes that crash and come back.
const KEYS: &str = "question = 'And with many keys?'\nduration = '3s'\nstrategies = ['gossip', 'strict']\nseeds = 2\n\
    [[limit]]\nname = 'per-user'\nrate = '10/s'\n[[limit]]\nname = 'other'\nrate = '2000/s'\n\
    [[workload]]\nlimit = 'per-user'\nrate = '900/s'\nkeys = 50\n[[workload]]\nlimit = 'other'\nload = 2\n\
    [[event]]\nat = '1s'\nkind = 'crash'\nnode = ['n1', 'n2']\nfor = '500ms'\nstagger = '700ms'\n";
/// A run goes on for 2 s after its requests, then for 250 ms between the last requests to its nodes, and for 500 ms more.
const SPLIT_COVERS: &str = "Covers all 4 nodes for 9.25 s, with requests in the first 6 s.";
const KEYS_COVER: &str = "Covers all 3 nodes for 6 s, with requests in the first 3 s.";
/// A small scenario that names another design first.
const SMALL: &str = "duration = '1s'\nstrategies = ['central', 'gossip', 'strict', 'bounded']\n\
    [[limit]]\nrate = '20/s'\n[[workload]]\nload = 3\n";

const OWN: &str = "Results of spillgate";
const OTHERS: &str = "Other designs, for comparison";

/// Widths of windows in pixels: two phones, half a screen and a whole screen.
const WIDTHS: [u32; 4] = [360, 480, 1100, 1600];
/// Usual default fonts: a tall one, a wide one, and one with the measures of Arial and Helvetica.
const FONTS: [&str; 3] = ["Noto Sans", "DejaVu Sans", "Liberation Sans"];
/// The smallest legible letters, in pixels.
const LETTERS_MIN: f64 = 10.0;
/// The contrast that WCAG 2 (1.4.3) requires for small text.
const CONTRAST_MIN: f64 = 4.5;

/// What is visible of the page.
#[derive(Debug, Deserialize)]
struct Page {
    /// The paragraphs above the first table, and how many of them are visible without scrolling.
    opening: Vec<String>,
    first_screen: usize,
    /// The page's parts, and the strategies of their rows and plots, from top to bottom.
    outline: Vec<String>,
    /// The width of the whole page, in pixels.
    wide: f64,
    /// The texts of the tables' rows, and of the headings within them.
    rows: Vec<String>,
    scenarios: Vec<String>,
    /// Whether the first table comes before all plots.
    table_first: bool,
    /// The lightness of the background from 0 to 1, and the lowest contrast of any text with it.
    light: f64,
    contrast: f64,
    plots: Vec<Plot>,
}

#[derive(Debug, Deserialize)]
struct Plot {
    title: String,
    caption: String,
    wide: f64,
    tall: f64,
    /// The height of the smallest letters, in pixels.
    letters: f64,
    texts: Vec<String>,
    /// Texts that overlap or extend beyond the plot.
    clashes: Vec<String>,
    /// The classes of lines, areas and bars that are inside the plot and have a visible colour.
    drawn: Vec<String>,
    /// The classes of those that are not.
    unseen: Vec<String>,
}

/// Collects what is visible of the page as it is laid out.
const LOOK: &str = include_str!("report.js");

async fn look(browser: &mut Browser) -> Page {
    let seen = browser.evaluate(LOOK).await;
    serde_json::from_value(seen.clone()).unwrap_or_else(|error| panic!("{error}: {seen}"))
}

impl Plot {
    fn has(&self, class: &str) -> bool {
        self.drawn.iter().any(|drawn| drawn == class)
    }

    /// Checks that the plot is legible and shows something.
    fn assert_legible(&self, window: &str, window_width: u32) {
        let Self { title, wide, tall, letters, clashes, unseen, .. } = self;
        let least = f64::from(400.min(window_width - 50));
        assert!(*wide >= least && *tall >= 50.0 * least / 400.0, "{window}: {title} is {wide} x {tall}");
        assert!(*letters >= LETTERS_MIN, "{window}: letters of {letters} px in {title}");
        assert!(clashes.is_empty(), "{window}: in {title}: {clashes:?}");
        assert!(unseen.is_empty(), "{window}: {title} does not show {unseen:?}");
        assert!(self.drawn.iter().any(|class| class != "fault"), "{window}: {title} is empty");
    }

    /// Checks that the plot has everything that a plot of its kind needs.
    fn assert_complete(&self, window: &str) {
        let Self { title, texts, drawn, .. } = self;
        let says = |text: &str| texts.iter().any(|t| t.contains(text));
        assert!(
            [KEYS_COVER, SPLIT_COVERS].iter().any(|text| self.caption.contains(text)),
            "{window}: {}",
            self.caption
        );
        let over_time = title.starts_with("Tokens");
        if over_time {
            assert!(says("time, s") && says("tokens") && self.has("fault"), "{window}: {title}: {texts:?} {drawn:?}");
        }
        let expected: &[&str] = match title.as_str() {
            "Tokens a second under api" => &["admitted", "offered", "central", "limit"],
            title if title.starts_with("Tokens a second") => &["admitted", "offered", "central"],
            title if title.starts_with("Tokens over") && !self.has("over") => &["bound"],
            title if title.starts_with("Tokens over") => &["over"],
            "Overshoot at worst" | "Denials of keys within their limit" => &["overbar"],
            _ => &["bar"],
        };
        assert!(expected.iter().all(|class| self.has(class)), "{window}: {title} has only {drawn:?}");
        let units = [("Overshoot", "tokens"), ("Admitted", "%"), ("Traffic", "bytes/s"), ("Convergence", "ms")];
        for (begin, unit) in units {
            assert!(!title.starts_with(begin) || says(unit), "{window}: {title} has no {unit}: {texts:?}");
        }
    }
}

impl Page {
    fn assert_good(&self, (width, dark): (u32, bool), font: &str) {
        let window = format!("{width} px, {font}, {}", if dark { "dark" } else { "light" });
        assert!(self.wide <= f64::from(width), "{window}: {} px wide", self.wide);
        assert!(self.table_first, "{window}");
        let [keys, split] = [format!("keys{KEYS_COVER}"), format!("split{SPLIT_COVERS}")];
        assert_eq!(self.scenarios, [keys, split.clone(), split], "{window}");
        assert!(self.opening.contains(&format!("What does a split cost? {SPLIT_COVERS}")), "{:?}", self.opening);
        assert_eq!(self.rows.len(), 2 * 2 + spillgate_sim::strategy::ALL.len(), "{window}: {:?}", self.rows);
        let told = |row: &String| row.contains("what one central bucket would have");
        assert!(self.rows.iter().all(told), "{window}: {:?}", self.rows);
        assert!(if dark { self.light < 0.1 } else { self.light > 0.9 }, "{window}: {}", self.light);
        assert!(self.contrast >= CONTRAST_MIN, "{window}: contrast {}", self.contrast);
        for plot in &self.plots {
            plot.assert_legible(&window, width);
            plot.assert_complete(&window);
        }
        let count = |begin: &str| self.plots.iter().filter(|p| p.title.starts_with(begin)).count();
        let runs = self.rows.len();
        assert_eq!((count("Tokens a second"), count("Overshoot at worst")), (runs + 2 * 2, 2), "{window}");
        assert!(count("Tokens over") >= 4 && count("Convergence") == 2 * 2 + 3, "{window}: {}", self.plots.len());
        assert!(self.plots.iter().any(|p| p.title == "Tokens a second under api" && p.has("over")), "{window}");
    }
}

#[tokio::test]
async fn a_browser_shows_all_of_the_report() {
    let directory = TempDir::new().unwrap();
    for (name, text) in [("keys.toml", KEYS), ("split.toml", SPLIT)] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let simulated = run_in(directory.path(), &["simulate", "keys.toml", "split.toml", "--out", "out"]).await;
    // without a terminal, a line for each scenario reports the progress
    let mut told: Vec<&str> = simulated.err.lines().filter_map(|line| line.rsplit(": ").next()).collect();
    told.sort_unstable();
    assert_eq!((simulated.code, told), (0, vec!["keys", "split"]), "{simulated:?}");
    let file = directory.path().join("out/report.html");
    for font in FONTS {
        let found = std::process::Command::new("fc-list").args(["--quiet", font]).status();
        assert!(
            found.is_ok_and(|status| status.success()),
            "the font {font} is missing; tests/setup/packages installs it"
        );
    }
    let mut browser = Browser::start().await;
    for window in WIDTHS.into_iter().flat_map(|width| [(width, false), (width, true)]) {
        browser.resize(window.0, window.1).await;
        browser.open(&file).await;
        for font in FONTS {
            browser.evaluate(&format!("document.body.style.fontFamily = '{font}'")).await;
            look(&mut browser).await.assert_good(window, font);
        }
        assert!(browser.console().is_empty(), "{window:?}: {:?}", browser.console());
        let outside: Vec<&str> = browser.requested().into_iter().filter(|url| !url.starts_with("data:")).collect();
        assert_eq!(outside, [format!("file://{}", file.display())]);
    }
    browser.close().await;
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

/// Simulates, and looks at the report on a phone. Returns the page, and all that the command has printed.
async fn simulate(directory: &Path, flags: &str, code: i32) -> (Page, String) {
    let args = Vec::from_iter(["simulate", "--out", "out"].into_iter().chain(flags.split(' ')));
    let simulated = run_in(directory, &args).await;
    assert_eq!(simulated.code, code, "{simulated:?}");

    let mut browser = Browser::start().await;
    browser.resize(390, false).await;
    browser.open(&directory.join("out/report.html")).await;
    let mut page = look(&mut browser).await;
    browser.close().await;

    assert!(page.wide <= 390.0 && page.contrast >= CONTRAST_MIN, "{} px, contrast {}", page.wide, page.contrast);
    assert_eq!(page.opening.first().map(String::as_str), simulated.out.lines().last());
    page.opening = page.opening.iter().map(|text| single_spaced(text)).collect();
    (page, single_spaced(&(simulated.out + &simulated.err)))
}

#[tokio::test]
async fn the_report_of_a_limit_begins_with_the_answer_for_its_accuracy() {
    let directory = TempDir::new().unwrap();
    let limit = "[[limit]]\nname = 'api'\nrate = '1/s'\naccuracy = 'strict'\nenforce = false";
    fs::write(directory.path().join("spillgate.toml"), limit).unwrap();
    let flags = "--config spillgate.toml --crash --strategy central,bounded,strict";
    let (page, printed) = simulate(directory.path(), flags, 0).await;

    let [_, note, own, opposite, question, ..] = page.opening.as_slice() else { panic!("{:?}", page.opening) };
    assert!(note.starts_with("Note: limit api is simulated without its dry run"), "{note}");
    assert!(own.starts_with("api: if a node dies, ") && own.contains(r#"your accuracy = "strict""#), "{own}");
    assert!(opposite.starts_with(r#"With on_partition = "continue", "#), "{opposite}");
    assert!(printed.starts_with(&format!("{own} {opposite} What happens")), "{printed}");
    assert!(question.ends_with("Covers all 3 nodes for 33 s, with requests in the first 30 s."), "{question}");
    assert!(page.first_screen >= 4, "{}", page.first_screen);

    let ours = ["strict", r#"strict with "continue""#, "bounded"];
    let others = [OTHERS, "central", "api-crash: side by side", "central"];
    assert_eq!(page.outline, [&[OWN][..], &ours, &ours, &others].concat());

    let (wide, _) = simulate(directory.path(), &format!("{flags} --all"), 0).await;
    assert_eq!((wide.opening, wide.outline), (page.opening, page.outline));
}

#[tokio::test]
async fn the_report_of_a_folder_begins_with_the_failures_of_its_last_scenario() {
    let directory = TempDir::new().unwrap();
    let expect = |strategy, measure| {
        format!("[[expect]]\nstrategy = '{strategy}'\nmeasure = '{measure}'\nmin = 200\nwhy = 'a <b>wish</b>'\n")
    };
    let wishes =
        [expect("strict", "overshoot"), expect("central", "utilisation_percent"), expect("gossip", "overshoot")];
    for name in "abcdefghijklm".chars() {
        let text = if name == 'm' { SMALL.to_owned() + &wishes.concat() } else { SMALL.to_owned() };
        fs::write(directory.path().join(format!("{name}.toml")), text).unwrap();
    }
    let (page, printed) = simulate(directory.path(), ". --strategy strict,central,bounded", 1).await;

    let [verdict, strict, central, skipped, answers @ ..] = page.opening.as_slice() else {
        panic!("{:?}", page.opening)
    };
    assert_eq!(verdict, "39 runs of 13 scenarios: 2 not as expected");
    assert_eq!(
        strict,
        "FAILED m: strict, seed 1: overshoot is 0.0000, expected at least 200 (line 7: a <b>wish</b>) \
         again: spillgate simulate ./m.toml --strategy strict --seed 1"
    );
    assert!(central.starts_with("FAILED m: central") && printed.contains(&format!("{strict} {central}")), "{printed}");
    assert_eq!(skipped, "Warning: m: the expectation on line 17 is skipped for gossip, which did not run");
    assert!(page.first_screen >= 5, "{}", page.first_screen);

    assert_eq!(answers.len(), 2 * 13, "{answers:?}");
    for (name, answer) in "abcdefghijklm".chars().zip(answers.iter().step_by(2)) {
        assert!(answer.starts_with(&format!("{name}: with bounded, ")) && printed.contains(answer), "{answer}");
    }

    // 26 rows, and plots of 24 runs
    let own = Vec::from_iter(page.outline.iter().take_while(|text| *text != OTHERS).map(String::as_str));
    assert_eq!(own, [vec![OWN], ["bounded", "strict"].repeat(13 + 12)].concat());
}

#[tokio::test]
async fn a_browser_shows_the_plots_of_a_replay() {
    let directory = TempDir::new().unwrap();
    let log = concat!(env!("CARGO_MANIFEST_DIR"), "/simulations/shop.log");
    run_in(directory.path(), &["replay", log, "--limit", "api=60/m:10", "--nodes", "3", "--out", "."]).await.good();
    let mut browser = Browser::start().await;
    for width in WIDTHS {
        browser.resize(width, false).await;
        browser.open(&directory.path().join("report.html")).await;
        let page = look(&mut browser).await;
        assert!(page.wide <= f64::from(width) && page.contrast >= CONTRAST_MIN, "{page:?}");
        let [over_time, against_burst] = page.plots.as_slice() else { panic!("{page:?}") };
        assert!(over_time.has("over") && against_burst.texts.contains(&"your burst 10".to_owned()), "{page:?}");
        page.plots.iter().for_each(|plot| plot.assert_legible(&format!("{width} px"), width));
    }
    browser.close().await;
}
