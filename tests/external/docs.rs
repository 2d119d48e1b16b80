//! Runs the commands that the README and the pages under docs/ show.

mod crawlers;
mod invoices;
mod receivers;
mod shell;
mod steps;

use spillgate_harness::pages::{chapter, pages};

#[tokio::test]
async fn the_pages_of_start_work_twice_in_order_in_one_shell() {
    let twice = [chapter("start"), chapter("start")].concat();
    let steps: Vec<_> = twice.iter().flat_map(|page| steps::of_guide(page)).collect();

    let outputs_compared = shell::follow(&steps).await;

    assert!(outputs_compared > 70, "{outputs_compared}");
}

#[tokio::test]
async fn the_commands_of_each_recipe_work() {
    let mut outputs_compared = 0;
    for page in chapter("recipes") {
        outputs_compared += shell::follow(&steps::of_guide(&page)).await;
    }
    assert!(outputs_compared > 25, "{outputs_compared}");
}

#[tokio::test]
async fn the_commands_of_the_other_pages_work() {
    let guides = [chapter("start"), chapter("recipes")].concat();

    let mut outputs_compared = 0;
    for page in pages().iter().filter(|page| !guides.contains(page)) {
        outputs_compared += shell::follow(&steps::of_other_page(page)).await;
    }
    assert!(outputs_compared > 5, "{outputs_compared}");
}
