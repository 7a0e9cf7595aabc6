//! Finds the series in a PromQL expression or a rule file.

use std::ops::Range;

/// Prefixes of series names. Any other identifier is a function, a keyword or a label.
const PREFIXES: [&str; 4] = ["gcache_", "gcache:", "process_", "aws_"];

/// A series selector.
#[derive(Debug, PartialEq, Eq)]
pub struct Selector<'a> {
    pub name: &'a str,
    /// Label, operator and value.
    pub matchers: Vec<(&'a str, &'a str, &'a str)>,
    /// The span of the matchers, including braces. Without matchers, an empty span after the name.
    braces: Range<usize>,
}

fn is_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte == b':'
}

/// The selectors of `text`, in order.
pub fn selectors(text: &str) -> Vec<Selector<'_>> {
    let bytes = text.as_bytes();
    let mut found = Vec::new();
    let mut at = 0;
    while at < bytes.len() {
        if !is_name(bytes[at]) {
            at += 1;
            continue;
        }
        let length = bytes[at..].iter().take_while(|byte| is_name(**byte));
        let end = at + length.count();
        let name = text[at..end].trim_end_matches(':');
        at = end;
        if !PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        let braces = match bytes.get(end) {
            Some(b'{') => end..text[end..].find('}').map_or(bytes.len(), |it| end + it + 1),
            _ => end..end,
        };
        let inside = text[braces.clone()].trim_matches(['{', '}']);
        let matchers = matchers(inside);
        at = braces.end;
        found.push(Selector {
            name,
            matchers,
            braces,
        });
    }
    found
}

/// Parses the matchers between braces. Assumes that no value contains a comma or a quote.
fn matchers(inside: &str) -> Vec<(&str, &str, &str)> {
    let matchers = inside.split(',').filter_map(|matcher| {
        let at = matcher.find(['=', '!'])?;
        let value = matcher.find('"')?;
        let (label, operator) = (&matcher[..at], &matcher[at..value]);
        Some((
            label.trim(),
            operator,
            matcher[value..].trim().trim_matches('"'),
        ))
    });
    matchers.collect()
}

/// Adds the matchers that `wanted` returns to each selector of `expr`, except for labels that it already matches.
pub fn narrow(expr: &str, wanted: impl Fn(&str) -> Vec<&'static str>) -> String {
    let mut narrowed = String::new();
    let mut from = 0;
    for selector in selectors(expr) {
        let own = selector.matchers.iter().map(|(label, _, _)| *label);
        let own: Vec<&str> = own.collect();
        let asked = wanted(selector.name);
        let more = asked.iter().filter(|label| !own.contains(label));
        let more = more.map(|label| format!("{label}=~\"${label}\""));
        let said = &expr[selector.braces.clone()];
        let said = said.trim_matches(['{', '}']);
        let said = (!said.is_empty()).then(|| said.to_owned());
        let all: Vec<String> = said.into_iter().chain(more).collect();
        narrowed.push_str(&expr[from..selector.braces.start]);
        if !all.is_empty() {
            narrowed.push_str(&format!("{{{}}}", all.join(",")));
        }
        from = selector.braces.end;
    }
    narrowed + &expr[from..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_are_found_with_their_matchers() {
        let expr = r#"sum by (group) (rate(gcache_a_total{op!="other",outcome=~"hit|miss"}[5m])) / gcache:b:rate1m"#;
        let found = selectors(expr);
        let names: Vec<&str> = found.iter().map(|selector| selector.name).collect();
        assert_eq!(names, ["gcache_a_total", "gcache:b:rate1m"]);
        let matchers = [("op", "!=", "other"), ("outcome", "=~", "hit|miss")];
        assert_eq!(found[0].matchers, matchers);
        assert_eq!(found[1].matchers, []);
    }

    #[test]
    fn matchers_are_added_to_the_existing_ones() {
        let all = |_: &str| vec!["cluster", "node"];
        for (expr, narrowed) in [
            (
                "max(gcache_a)",
                r#"max(gcache_a{cluster=~"$cluster",node=~"$node"})"#,
            ),
            (
                r#"gcache_a{node="n1"}[1m]"#,
                r#"gcache_a{node="n1",cluster=~"$cluster"}[1m]"#,
            ),
            ("vector(0)", "vector(0)"),
        ] {
            assert_eq!(narrow(expr, all), narrowed);
        }
        assert_eq!(narrow("rate(aws_b[1m])", |_| Vec::new()), "rate(aws_b[1m])");
    }
}
