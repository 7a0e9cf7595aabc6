//! Properties and tests of the parser for the Prometheus text format.

use gcache_runtime::metrics::sample::parse;
use gcache_types::property::{Property, texts};

pub(super) const PROPERTIES: &[Property] = &[Property {
    name: "exposition",
    check: label_values_round_trip_after_any_text,
    seeds: || texts(&["# TYPE a counter\na{x=\"1\",y=\"p \\\"q\\\"\"} 2.5\nb 3 1700000000"]),
    tokens: "{ } \" \\ , = # \n NaN +Inf é",
}];

fn label_values_round_trip_after_any_text(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let escaped = text
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('\n', r"\n");
    let exposition = format!("{text}\nlast{{x=\"{escaped}\",y=\"1\"}} 7");
    let last = parse(&exposition).last().expect("the last line is valid");
    assert_eq!(
        (last.label("x"), last.label("y"), last.value),
        (&*text, "1", 7.0)
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_sample_is_parsed() {
        let text = "# HELP a 1\n\nb 3\r\nc{} 4 1700000000\n d { x = \"1\" , } \t+Inf\ne{x=\"a\\\"} 1,y=\\\\\\n\"} -2.5e1";
        let samples: Vec<_> = parse(text).collect();
        let actual: Vec<_> = samples
            .iter()
            .map(|sample| (sample.name.as_str(), sample.label("x"), sample.value))
            .collect();
        let expected = [
            ("b", "", 3.0),
            ("c", "", 4.0),
            ("d", "1", f64::INFINITY),
            ("e", "a\"} 1,y=\\\n", -25.0),
        ];
        assert_eq!(actual, expected);
    }

    #[test]
    fn malformed_lines_are_skipped() {
        for line in [
            "a",
            "a b",
            "a 1 b",
            "a 1 2 3",
            "{} 1",
            "a{x=1} 1",
            r#"a{x="1} 1"#,
            r#"a{x="1" y="2"} 1"#,
            r#"a{x="\t"} 1"#,
        ] {
            assert_eq!(parse(line).next(), None, "{line}");
        }
    }
}
