//! Tests for classifying lines as tokens or comments, and for the warnings.

use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use proptest::prelude::*;

use super::*;

const NEW: &str = "new-0123456789abcdef";
const OLD: &str = "old-0123456789abcdef";

fn parse(text: &str) -> (Vec<String>, Vec<(usize, Kind)>) {
    let list = TokenList::from_file(text.as_bytes());
    let warnings = list
        .warnings
        .iter()
        .map(|warning| (warning.line, warning.kind));
    let warnings = warnings.collect();
    (list.tokens, warnings)
}

#[test]
fn plain_comments_are_skipped_without_a_warning() {
    for text in [
        format!("# token of the shop service\n{NEW}"),
        format!("  ## {OLD}\n// {OLD}\n;\t{OLD}\n-- {OLD}\n{NEW}"),
        format!("REM {OLD}\n@REM {OLD}\n#\n#short\n{NEW}"),
        format!("/* {OLD} */\n<!-- {OLD} -->\n{NEW}"),
        format!("/*\n{OLD}\nliteral: {OLD}\n*/\n<!--\n{OLD}\n-->\n{NEW}"),
        format!("/**\n * see /etc/tokens/* for more\n */ {NEW}"),
        format!("/*\n{OLD} /* shop */\n{OLD}\n*/\n{NEW}"),
        format!("====================\n####################\n{NEW}"),
        format!("{NEW} # shop"),
        format!("{NEW}\t// replaces {OLD}"),
        format!("{NEW} ; shop"),
        format!("{NEW} -- shop"),
        format!("{NEW} <!-- shop -->"),
        format!("{NEW} /* replaces\n{OLD}\n*/"),
    ] {
        assert_eq!(parse(&text), (vec![NEW.to_owned()], vec![]), "{text}");
    }
}

#[test]
fn a_skipped_line_that_could_be_a_token_causes_a_warning() {
    for (line, kind) in [
        (format!("#{OLD}"), Kind::AmbiguousComment),
        (format!("//{OLD}"), Kind::AmbiguousComment),
        (format!(";{OLD}"), Kind::AmbiguousComment),
        (format!("--{OLD} # shop"), Kind::AmbiguousComment),
        (format!("/*{OLD}*/"), Kind::AmbiguousComment),
        (format!("/*{OLD}"), Kind::AmbiguousComment),
        (format!("<!--{OLD}-->"), Kind::AmbiguousComment),
        (format!("! {OLD}"), Kind::AmbiguousComment),
        (format!(":: {OLD}"), Kind::AmbiguousComment),
        (format!("rem {OLD}"), Kind::AmbiguousComment),
        ("the end of a comment */".into(), Kind::AmbiguousComment),
        ("revoked".into(), Kind::TooShort),
        (
            "revoked # by ann, on a Monday".into(),
            Kind::TooShortBeforeComment,
        ),
        ("literal: short".into(), Kind::TooShort),
        (format!("{OLD}\0"), Kind::InvalidCharacters),
    ] {
        let parsed = parse(&format!("\n{line}\n{NEW}"));
        assert_eq!(parsed, (vec![NEW.to_owned()], vec![(2, kind)]), "{line}");
    }
    let unclosed = parse(&format!("{NEW}\n/* retired\n{OLD}"));
    let warning = (2, Kind::UnclosedComment);
    assert_eq!(unclosed, (vec![NEW.to_owned()], vec![warning]));
}

#[test]
fn tokens_of_any_alphabet_are_accepted() {
    for token in [
        "!k9$Lm2#pQ7;xZ4&w//--",
        "%k9/*Lm2<!--pQ7'xZ4\"",
        "\"quoted-0123456789\"",
        "-k9Lm2pQ7xZ4w0123456",
        "/k9Lm2pQ7xZ4w0123456",
        "REMk9Lm2pQ7xZ4w01234",
        "!@$%^&*()_+{}|:<>?",
        "пароль-密码-🔑",
        "aaaaaaaaaaaaaaaa",
    ] {
        for text in [token.to_owned(), format!("{token} # shop")] {
            assert_eq!(parse(&text), (vec![token.to_owned()], vec![]), "{text}");
        }
    }
}

#[test]
fn a_passphrase_is_accepted_with_a_warning() {
    for phrase in [
        "correct horse battery staple",
        "correct horse #9 staple",
        "my pass ; phrase with a short start",
        "token of the shop service -- k9Lm2pQ7xZ4w0123456",
    ] {
        let warning = (1, Kind::ContainsSpaces);
        assert_eq!(parse(phrase), (vec![phrase.to_owned()], vec![warning]));
    }
}

#[test]
fn a_line_with_a_trailing_comment_is_also_a_token() {
    for line in [format!("{NEW} # shop"), format!("{NEW} ;k9Lm2")] {
        let list = TokenList::from_file(line.as_bytes());
        assert_eq!(list.tokens, [NEW]);
        assert_eq!(list.whole_lines, [line]);
    }
    let list = TokenList::from_file(format!("#{OLD} # shop\nshort # {OLD}").as_bytes());
    assert!(list.tokens.is_empty() && list.whole_lines.is_empty());
}

#[test]
fn encodings_and_line_endings_do_not_matter() {
    for ending in ["\n", "\r\n", "\r"] {
        let text = [
            "\u{feff}# café",
            NEW,
            "short",
            "\u{feff}пароль-пароль ",
            "\u{1a}",
        ]
        .join(ending);
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        let files: [Vec<u8>; 3] = [
            text.clone().into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for bytes in files {
            let list = TokenList::from_file(&bytes);
            assert_eq!(list.tokens, [NEW, "пароль-пароль"], "{bytes:?}");
            assert_eq!(list.warnings.len(), 1);
            assert!(list.warnings[0].to_string().starts_with("line 3 "));
        }
    }
    let latin1 = [b"# caf\xe9\n", NEW.as_bytes(), b" # caf\xe9"].concat();
    assert_eq!(TokenList::from_file(&latin1).tokens, [NEW]);
}

#[test]
fn a_variable_is_taken_literally_unless_it_has_several_lines() {
    for token in [
        "#k9Lm2pQ7xZ4w0123456",
        "-- a pass # phrase",
        "/*k9Lm2pQ7xZ4w01*/",
    ] {
        assert_eq!(
            TokenList::from_variable(&format!(" {token}\n")).tokens,
            [token]
        );
    }
    let value = format!("#token of the shop\n;{OLD}\n/*\n{OLD}\n*/\n{NEW}");
    assert_eq!(TokenList::from_variable(&value).tokens, [NEW]);
}

#[test]
fn a_client_prefers_a_valid_token_to_a_skipped_line() {
    for (text, sent) in [
        (format!("#{OLD}\nshort\n{NEW}\n{OLD}"), Some(NEW)),
        ("# shop\nshort".into(), Some("short")),
        (";k9Lm2pQ7xZ4w0123456".into(), Some(";k9Lm2pQ7xZ4w0123456")),
        (format!("# {OLD}"), None),
    ] {
        assert_eq!(TokenList::from_file(text.as_bytes()).for_client(), sent);
    }
}

proptest! {
    #[test]
    fn any_token_can_be_stated_literally(token in "[!-~][ -~]{14,40}[!-~]") {
        prop_assert_eq!(parse(&format!("literal: {token}")), (vec![token], vec![]));
    }

    #[test]
    fn base64_that_starts_with_a_marker_is_a_token_until_it_is_commented_out(
        random in prop::collection::vec(any::<u8>(), 64),
    ) {
        let encoders = [
            (STANDARD, [0xff, 0xf0], &[16, 20, 32, 48, 64][..]),
            (URL_SAFE, [0xfb, 0xe0], &[16, 20, 32, 48, 64]),
            (STANDARD_NO_PAD, [0xff, 0xf0], &[32, 48, 64]),
            (URL_SAFE_NO_PAD, [0xfb, 0xe0], &[32, 48, 64]),
        ];
        for (engine, start, sizes) in encoders {
            for &size in sizes {
                // The third byte puts a letter of each case after the marker.
                let token = engine.encode(&[&start[..], &[26], &random].concat()[..size]);
                prop_assert!(starts_with_marker(&token));
                prop_assert_eq!(parse(&token), (vec![token.clone()], vec![]));
                for marker in ["#", "//", ";", "--", "////", "----"] {
                    for old in [token.clone(), engine.encode(&random[..size])] {
                        let (tokens, _) = parse(&format!("{marker}{old}"));
                        prop_assert!(tokens.is_empty(), "{}{}", marker, old);
                    }
                }
            }
        }
    }

    #[test]
    fn a_commented_out_token_of_a_usual_length_is_not_accepted(
        marker in "#|//|;|--",
        old in "[A-Za-z0-9]{16,40}|[A-Za-z0-9]{42,61}|[A-Za-z0-9]{64}|[0-9a-f]{16,128}",
    ) {
        let expected = (vec![], vec![(1, Kind::AmbiguousComment)]);
        prop_assert_eq!(parse(&format!("{marker}{old}")), expected);
    }
}
