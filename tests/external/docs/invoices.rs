//! Runs the exports and the script of "A paid API" for customers whose month has had changes.

use spillgate_harness::pages::root;

use super::{shell, steps};

/// Each customer's month. Only `idle` has no usage, and the month of `later` goes on.
const MONTHS: &str = r#"
$ use() { spillgate charge monthly "$1" --cost "$2"; }
$ plan() { spillgate customer set "$1" --plan "${@:2}"; }
$ use upgrade 900 && plan upgrade flex && use upgrade 1039100
$ plan downgrade gold && use downgrade 5000 && plan downgrade free
$ plan downgrade-over flex && use downgrade-over 1300000 && plan downgrade-over gold
$ plan downgrade-to-flex gold && use downgrade-to-flex 900000 && plan downgrade-to-flex flex && use downgrade-to-flex 160000
$ plan top-up flex && spillgate usage extra monthly top-up 100000 && use top-up 1250000
$ spillgate usage extra monthly top-ups 5000 && spillgate usage extra monthly top-ups 15000 && use top-ups 12000
$ plan 007 flex --timezone Asia/Tokyo --starts 2026-03-17 && use 007 1002000
$ plan later flex && use later 2000000
$ plan idle gold
$ plan trial flex && use trial 100 && plan trial gold --for 1s
$ until spillgate usage export monthly --by-plan | grep -c '^trial,' | grep -qx 3; do sleep 0.1; done; use trial 1009900
$ plan period-end flex && use period-end 1100000
$ plan period-end free --from period-end --timezone UTC --starts "$(date -u -d '+5 seconds' +%FT%T)"
$ for id in upgrade downgrade downgrade-over downgrade-to-flex top-up top-ups 007 idle trial; do spillgate customer set $id --starts now & ending="$ending $!"; done; wait $ending
$ until spillgate customer show period-end | grep -q '^period-end: plan free'; do sleep 0.1; done; use period-end 10"#;

/// A thousand requests cost $0.50 as overage, and $0.40 as a top-up. `flex` includes a million.
const INVOICES: &str = "
$ python3 invoices.py | LC_ALL=C sort
007: $1.00 (overage 2000, top-up 0; requests: 1002000 on flex)
downgrade-over: $150.00 (overage 300000, top-up 0; requests: 1300000 on flex, 0 on gold)
downgrade-to-flex: $30.00 (overage 60000, top-up 0; requests: 900000 on gold, 160000 on flex)
downgrade: $0.00 (overage 0, top-up 0; requests: 5000 on gold, 0 on free)
period-end: $50.00 (overage 100000, top-up 0; requests: 1100000 on flex)
top-up: $115.00 (overage 150000, top-up 100000; requests: 1250000 on flex)
top-ups: $6.00 (overage 0, top-up 15000; requests: 12000 on free)
trial: $5.00 (overage 10000, top-up 0; requests: 100 on flex, 0 on gold, 1009900 on flex)
upgrade: $20.00 (overage 40000, top-up 0; requests: 900 on free, 1039100 on flex)";

#[tokio::test]
async fn the_paid_api_bills_upgrades_downgrades_trials_and_top_ups() {
    let page = root().join("docs/recipes/paid-api.md");
    let is_billing = |step: &steps::Step| step.command.contains("range") || step.command.starts_with("cat > invoices");
    let mut recipe = steps::of_guide(&page).into_iter();

    let mut all = Vec::from_iter(recipe.next());
    all.extend(steps::console(&page, MONTHS.trim_start()));
    all.extend(recipe.filter(is_billing));
    all.extend(steps::console(&page, INVOICES.trim_start()));

    assert_eq!(shell::follow(&all).await, 1);
}
