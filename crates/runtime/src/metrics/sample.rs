//! Parses the Prometheus text exposition format. Pure.
//!
//! `testkit/metrics.rs` includes this file, so it depends only on the standard library. Its tests are in
//! `tests/fuzz/targets/exposition.rs`.

/// One series and its value.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    /// The metric name, without labels.
    pub name: String,
    /// Names and unescaped values, in the order of the line.
    pub labels: Vec<(String, String)>,
    /// The number after the name and labels.
    pub value: f64,
}

/// The samples of an exposition. Comments and malformed lines are skipped, and timestamps are ignored.
pub fn parse(text: &str) -> impl Iterator<Item = Sample> {
    text.lines().filter_map(parse_line)
}

impl Sample {
    /// The value of a label. As in Prometheus, a missing label is empty.
    pub fn label(&self, name: &str) -> &str {
        let found = self.labels.iter().find(|(label, _)| label == name);
        found.map_or("", |(_, value)| value)
    }
}

fn parse_line(line: &str) -> Option<Sample> {
    let (name, rest) = split_name(line)?;
    let (labels, rest) = match rest.strip_prefix('{') {
        Some(rest) => split_labels(rest)?,
        None => (Vec::new(), rest),
    };
    let mut words = rest.split_ascii_whitespace();
    let value = words.next()?.parse().ok()?;
    let has_bad_timestamp = words
        .next()
        .is_some_and(|word| word.parse::<i64>().is_err());
    if has_bad_timestamp || words.next().is_some() {
        return None;
    }
    Some(Sample {
        name: name.to_owned(),
        labels,
        value,
    })
}

/// Splits off a metric or label name and the blanks around it.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != ':');
    let (name, rest) = text.split_at(end?);
    (!name.is_empty()).then(|| (name, rest.trim_start()))
}

/// Splits off the labels, up to and including the closing brace.
fn split_labels(mut text: &str) -> Option<(Vec<(String, String)>, &str)> {
    let mut labels = Vec::new();
    loop {
        if let Some(rest) = text.trim_start().strip_prefix('}') {
            return Some((labels, rest));
        }
        let (name, rest) = split_name(text)?;
        let (value, rest) = split_quoted(rest.strip_prefix('=')?.trim_start())?;
        labels.push((name.to_owned(), value));
        let rest = rest.trim_start();
        text = if rest.starts_with('}') {
            rest
        } else {
            rest.strip_prefix(',')?
        };
    }
}

/// Splits off a quoted label value, and resolves `\\`, `\"` and `\n`.
fn split_quoted(text: &str) -> Option<(String, &str)> {
    let mut chars = text.strip_prefix('"')?.chars();
    let mut value = String::new();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => match chars.next()? {
                'n' => value.push('\n'),
                escaped @ ('\\' | '"') => value.push(escaped),
                _ => return None,
            },
            other => value.push(other),
        }
    }
}
