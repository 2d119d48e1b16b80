//! The arguments of `spillgate status`.

use clap::Args;

use crate::cli::{ClientArgs, Exit};

const EXAMPLES: &str = "\
Examples:
  spillgate status
  spillgate status --addr http://10.0.0.3:8470 --token-file token";

/// Arguments of `spillgate status`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct StatusArgs {
    /// How to reach the node.
    #[command(flatten)]
    pub client: ClientArgs,
}

pub(in crate::cli) fn run(args: &StatusArgs) -> anyhow::Result<Exit> {
    args.client.ask(async |client, output| super::status(client, output).await)
}
