//! Parses the text of `/metrics`. Performs no I/O.

pub(crate) use gcache_runtime::metrics::sample::parse;

/// The sum of all samples of `name` whose labels include each of `labels`, written as `name="value"`; 0 if there is
/// none.
pub(crate) fn sum(text: &str, name: &str, labels: &[&str]) -> f64 {
    let selector = format!("{name}{{{}}} 0", labels.join(","));
    let wanted = parse(&selector)
        .next()
        .unwrap_or_else(|| panic!("invalid selector: {selector}"));
    // Tests poll this, so other metrics are not parsed.
    let lines = text.lines().filter(|line| line.starts_with(&wanted.name));
    let samples = lines.map(|line| {
        parse(line)
            .next()
            .unwrap_or_else(|| panic!("invalid sample: {line}"))
    });
    let selected = samples.filter(|it| {
        it.name == wanted.name
            && wanted
                .labels
                .iter()
                .all(|(label, value)| it.label(label) == value)
    });
    selected.map(|it| it.value).sum()
}

#[test]
fn a_sample_is_found_by_its_name_and_labels_only() {
    let line = r#"gcache_x_total{group="a",outcome="found",subgroup="b"} 3"#;
    assert_eq!(sum(line, "gcache_x_total", &[r#"group="a""#]), 3.0);
    assert_eq!(sum(line, "gcache_x_total", &[r#"group="b""#]), 0.0);
    assert_eq!(sum(line, "gcache_x", &[]), 0.0);
    assert_eq!(sum("gcache_x_total 4", "gcache_x_total", &[]), 4.0);
    assert_eq!(
        sum("# TYPE gcache_x_total counter", "gcache_x_total", &[]),
        0.0
    );
}
