//! Tests that any text gives either a valid configuration, or problems with their lines.

use proptest::prelude::*;

use super::super::{ConfigError, Overrides, parse_limits};
use super::read_with;

const SHIPPED: &str = include_str!("../../../../config/spillgate.toml");

/// Pieces of configuration files, some of them invalid.
const PIECES: &[&str] = &[
    "[node]",
    "[http]",
    "[cluster]",
    "[cluster.tls]",
    "[[limit]]",
    "[[limit.override]]",
    "[limit]",
    "[[rule]]",
    "limits = [{ limit = 'a', key = ['address'] }]",
    "[limit.reserve]",
    "node.",
    "limit.override.key",
    "name",
    "id",
    "rate",
    "burst",
    "key",
    "listen",
    "seeds",
    "secret_file",
    "reserve",
    "accuracy",
    "max_overshoot",
    "gossip_interval",
    "algorithm",
    "unix",
    " = ",
    "\"100/s\"",
    "'5%'",
    "\"10ms\"",
    "0",
    "-1",
    "99999999999999999999999",
    "0x_f",
    "0xff",
    "1e400",
    "nan",
    "-inf",
    "true",
    "1979-05-27",
    "[",
    "]",
    "{",
    "}",
    ",",
    ".",
    "\n",
    "\n",
    "\n",
    "\r\n",
    "\"",
    "'''",
    "#",
    "\u{feff}",
    "\0",
    "ä",
    "\\u00",
    "*",
    "api",
    "strict",
];

/// Asserts what must be true for every text.
fn assert_invariants(text: &str) {
    match read_with(text, &Overrides::default()) {
        Ok(config) => {
            assert!(config.node.max_keys >= 1000);
            assert!(config.http.listen.is_some() || config.http.unix.is_some());
            assert!(config.limits.iter().all(|(name, limit)| name == limit.rule().limit()));
            assert!(!config.to_string().is_empty());
        }
        Err(ConfigError::Invalid(problems)) => {
            let lines = text.matches('\n').count() + 1;
            assert!(!problems.all().is_empty());
            for problem in problems.all() {
                assert!(problem.line().is_none_or(|line| (1..=lines).contains(&line)), "{problem:?} of {text:?}");
                assert!(!problem.text().contains('\n'), "{problem:?}");
            }
        }
        Err(error) => panic!("{error}"),
    }
}

proptest! {
    #[test]
    fn any_text_gives_a_configuration_or_errors(text in "(?s).{0,200}") {
        assert_invariants(&text);
    }

    #[test]
    fn toml_like_text_gives_a_configuration_or_errors(
        pieces in prop::collection::vec(prop::sample::select(PIECES), 0..60),
    ) {
        assert_invariants(&pieces.concat());
    }

    #[test]
    fn a_damaged_file_gives_a_configuration_or_errors(
        at in 0..SHIPPED.len(),
        len in 0..200usize,
        piece in prop::sample::select(PIECES),
    ) {
        let mut bytes = SHIPPED.replace("\n# ", "\n").into_bytes();
        let at = at.min(bytes.len());
        let end = (at + len).min(bytes.len());
        bytes.splice(at..end, piece.bytes());
        assert_invariants(&String::from_utf8_lossy(&bytes));
    }

    #[test]
    fn no_limit_flag_causes_a_panic(text in ".{0,40}", name in "[a-z=:,]{0,5}", rate in "[0-9kM]{0,3}/[smhd][0-9kM/smhd:,.]{0,4}") {
        let _ = parse_limits(&text);
        if let Ok(limits) = parse_limits(&format!("{name}={rate}")).map(|flag| flag.limits) {
            prop_assert!(!limits.is_empty());
            prop_assert!(limits.iter().all(|limit| limit.rule().capacity() > 0 || limit.rule().rate().is_blocked()));
        }
    }
}
